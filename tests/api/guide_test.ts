/** Runs the examples in docs/api.md with curl, buf and Connect's client against apid. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { hoursMs, issueClientLeaf } from "$lib/pki/mod.ts";
import { TestCluster } from "../../cmd/apid/testing.ts";
import { testTalosconfig } from "../../cmd/talosctl/testing/cluster.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { assertDocumented } from "../support/doc_examples.ts";
import { Home } from "../spec/spec.ts";
import { BUF, runIn } from "./programs.ts";

const GUIDE = await Deno.readTextFile(join(ROOT, "docs/api.md"));

Deno.test("the examples in docs/api.md work with the files of config export", async () => {
  await using folder = await tempDir();
  await using cluster = await TestCluster.start(folder.path, (host) => ({
    hostname: () => ({ messages: [{ hostname: host === "127.0.0.1" ? "cp1" : "w1" }] }),
    // Without it, "unimplemented" could arrive before apid has read the misspelled request.
    containers: () => ({}),
    async *logs() {
      yield { bytes: new TextEncoder().encode("ready\n") };
    },
  }));
  await using home = await Home.make();
  const { ca } = cluster.pki;
  const subject = { organization: ["os:reader"] };
  const client = await issueClientLeaf({ ca, subject, now: new Date(), lifetimeMs: hoursMs(1) });
  assert.match(client.key, /BEGIN ED25519 PRIVATE KEY/);
  await Deno.writeTextFile("reader", testTalosconfig({ ca, client }, { endpoints: ["10.0.0.5"] }));
  const exportFiles = () => home.run(["--talosconfig", "reader", "config", "export", "pki"]);
  assert.equal((await exportFiles()).code, 0);
  assert.equal((await Deno.stat("pki/client.key")).mode! & 0o777, 0o600);
  assert.match((await exportFiles()).stderr, /already exists; pass --force/);

  const toLoopback = (text: string) =>
    text.replaceAll("10.0.0.5", "127.0.0.1").replaceAll("10.0.0.6", "127.0.0.2")
      .replaceAll(":50000", `:${cluster.port}`);
  const run = async (script: string) => {
    const { code, text } = await runIn(home.path, "sh", ["-c", `export no_proxy='*'; ${script}`]);
    assert.equal(code, 0, text);
    return text;
  };
  const example = async (name: string, program: string) => {
    const block = new RegExp(`example: ${name} -->\\s+\`\`\`console\\n\\$ ([^]*?[^\\\\])\\n`);
    const command = block.exec(GUIDE)![1]!;
    const local = toLoopback(command).replace("--schema proto", `--schema ${ROOT}`);
    assertDocumented(name, command, await run(local.replace(/^\w+/, program)));
  };
  await example("api-curl", "curl");
  await example("api-error", "curl");
  await example("api-buf", [Deno.execPath(), ...BUF].join(" "));

  const source = /```ts\n([^]*?)```/.exec(GUIDE)![1]!.replace("./gen/", "$proto/");
  // The client would keep its idle connection open.
  await Deno.writeTextFile("example.ts", `${toLoopback(source)}Deno.exit();`);
  const output = await run(`${Deno.execPath()} run -A --quiet -c ${ROOT}/deno.json example.ts`);
  assert.equal(output, "127.0.0.1 cp1\n127.0.0.2 w1\nready\n");
});
