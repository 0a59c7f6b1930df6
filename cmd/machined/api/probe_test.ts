import assert from "node:assert/strict";
import { inOwnProcess, lacksProgram, rootTest } from "$ffi/testing.ts";
import { type LayerResult, parseTarget } from "./probe.ts";

Deno.test("parseTarget() reads hosts, ports and URLs, and refuses everything else", () => {
  const read = (text: string) => `${parseTarget(text).host} ${parseTarget(text).port}`;
  assert.deepEqual(
    ["a.test", "a.test:80", "fd00::1", "[fd00::1]:22", "https://a.test/x", "http://a.test:81"].map(
      read,
    ),
    ["a.test undefined", "a.test 80", "fd00::1 undefined", "fd00::1 22", "a.test 443", "a.test 81"],
  );
  for (
    const text of ["", "a:0", "a:99999", "a/b", "file:///etc/hosts", "https://me:secret@a.test"]
  ) {
    assert.throws(
      () => parseTarget(text),
      ({ message }: Error) => /Cannot probe/.test(message) && !message.includes("secret"),
    );
  }
});

rootTest("probe() names the step that fails, in a network namespace", async () => {
  const script = `
    import { createCa, hoursMs, issueServerLeaf, sans, tlsKey } from "$lib/pki/mod.ts";
    import { parseTarget, probe } from "${new URL("./probe.ts", import.meta.url)}";
    const run = (program, ...args) => new Deno.Command(program, { args }).outputSync();
    run("ip", "link", "set", "lo", "up", "mtu", "1500");
    run("nft", \`table inet test { chain input { type filter hook input priority 0;
      ip daddr 127.0.0.2 drop; ip daddr 127.0.0.3 ip length > 1201 drop; }; }\`);
    const now = new Date(Date.now() - hoursMs(9));
    const ca = await createCa({ kind: "ecdsa-p256", now, subject: { commonName: "test" } });
    for (const [port, hours] of [[441, 99], [442, 1]]) {
      const leaf = await issueServerLeaf({ ca, sans: sans(["127.0.0.1"]), now, lifetimeMs: hoursMs(hours) });
      Deno.serve({ port, cert: leaf.crt, key: tlsKey(leaf.key), onListen() {} }, () => new Response());
    }
    Deno.serve({ port: 80, onListen() {} }, ({ url }) => new Response("secret", { status: Number(url.slice(-3)) }));
    const targets = [
      "missing.invalid", "192.0.2.1", "127.0.0.1:9", "127.0.0.2:80", "127.0.0.2", "127.0.0.3", "::1",
      "https://127.0.0.1:441", "https://127.0.0.1:442", "http://127.0.0.1/401", "http://127.0.0.1/503",
    ];
    const last = async (text) => (await probe(parseTarget(text), {}, AbortSignal.timeout(60_000))).at(-1);
    console.log(JSON.stringify(await Promise.all(targets.map(last))));
    Deno.exit();`;
  const steps = await inOwnProcess<LayerResult[]>(script, ["unshare", "--net"]);
  const expected = [
    /^failed name: missing\.invalid does not resolve/,
    /^failed route: .*ENETUNREACH/,
    /^failed tcp: port 9 is closed/,
    /^failed tcp: port 80 does not respond/,
    /^failed ping: no response/,
    /^failed mtu: packets of 1201 bytes get through, but larger ones are silently dropped/,
    /^ok mtu: packets of 1500 bytes get through$/,
    /^failed tls: invalid certificate: UnknownIssuer/,
    /^failed tls: invalid certificate: certificate expired/,
    /^ok http: status 401$/,
    /^failed http: status 503$/,
  ];
  for (const [i, pattern] of expected.entries()) {
    const { name, detail, remedy } = steps[i]!;
    assert.match(`${remedy ? "failed" : "ok"} ${name}: ${detail}`, pattern);
  }
}, lacksProgram("ip") ?? lacksProgram("nft"));
