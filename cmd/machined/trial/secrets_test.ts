import assert from "node:assert/strict";
import { createHash, createHmac } from "node:crypto";
import { join } from "node:path";
import { applyPatch, createSecrets } from "$lib/config/mod.ts";
import { publicKeyPem } from "$lib/pki/mod.ts";
import { testConfig } from "../testing.ts";
import { machineWith } from "./testing.ts";

const { text: FIRST, config: { machine, cluster } } = await testConfig();
const { text: WORKER } = await testConfig("join");
const next = await createSecrets({ now: new Date() });
const REPLACED = /it contains secrets that have since been rotated or removed/;
const UNTRIED = { skipTrial: true };

function changed(text: string, values: Record<string, unknown>): string {
  return applyPatch(
    text,
    Object.entries(values).map(([path, value]) => ({ op: "add", path, value })),
  );
}

const pair = ({ crt = "", key = "" }) => ({ crt: btoa(crt), key: btoa(key) });
const NEW_TOKEN = changed(FIRST, { "/machine/token": next.machineToken });

function withVolume(...passphrases: string[]): string {
  const keys = passphrases.map((passphrase, slot) => ({ slot, static: { passphrase } }));
  const provisioning = { diskSelector: { match: "!system_disk" }, maxSize: "1GB" };
  const data = { provisioning, encryption: { provider: "luks2", keys } };
  return changed(FIRST, { "/machine/volumes": { user: { data } } });
}

/** Returns the names of the files in `directory` that contain `text`. */
function filesWith(directory: string, text: string): string[] {
  return [...Deno.readDirSync(directory)].map(({ name }) => name)
    .filter((name) => Deno.readTextFileSync(join(directory, name)).includes(text));
}

Deno.test("a node refuses each configuration from before and during a rotation, also after a reboot", async () => {
  const before = { crt: btoa(machine.ca!.crt) };
  const after = { crt: btoa(next.ca.crt) };
  const account = cluster.serviceAccount!.key;
  const texts = [FIRST];
  for (
    const step of [
      { "/machine/acceptedCAs": [after] },
      { "/machine/ca": pair(next.ca), "/machine/acceptedCAs": [before] },
      { "/machine/acceptedCAs": [] },
      { "/cluster/serviceAccount/key": btoa(next.serviceAccountKey + publicKeyPem(account)) },
      { "/cluster/serviceAccount/key": btoa(next.serviceAccountKey!) },
      { "/machine/token": next.machineToken },
      { "/cluster/token": next.bootstrapToken },
    ]
  ) texts.push(changed(texts.at(-1)!, step));
  await using it = await machineWith(FIRST);
  const node = await it.boot();
  for (const text of texts.slice(1)) {
    await node.apply(text);
    await node.decide();
  }
  for (const secret of [btoa(machine.ca!.key), btoa(account), machine.token!, cluster.token!]) {
    assert.deepEqual(filesWith(it.directory, secret), []);
  }
  const later = await it.boot();
  for (const [i, text] of texts.slice(0, -1).entries()) {
    await assert.rejects(later.apply(text), /talosctl rotate-ca/, `configuration ${i + 1}`);
    await assert.rejects(later.changes.textOf(i + 1), /no longer stored on the node;/);
  }
  for (const mode of ["immediate", "onReboot", "reboot"] as const) {
    await assert.rejects(later.apply(texts.at(-2)!, mode), /rotate-ca': cluster\.token;/);
  }
  assert.deepEqual(later.status(), [texts.at(-1), Array(8).fill("kept").join(" ")]);
  // The CA is also recognized in another field and in another encoding.
  const moved = [{ crt: btoa(`${machine.ca!.crt}\n`) }];
  await assert.rejects(
    later.apply(changed(texts.at(-1)!, { "/cluster/acceptedCAs": moved })),
    REPLACED,
  );
});

Deno.test("a worker erases the keys of a control plane when its staged file is replaced", async () => {
  await using it = await machineWith(WORKER);
  const node = await it.boot();
  await node.apply(FIRST, "onReboot");
  assert.notDeepEqual(filesWith(it.directory, btoa(machine.ca!.key)), []);
  await node.apply(WORKER, "onReboot");
  assert.deepEqual(filesWith(it.directory, btoa(machine.ca!.key)), []);
  assert.deepEqual(node.status(), [WORKER, "kept replaced"]);
  await node.apply(FIRST, "onReboot");
});

Deno.test("a boot erases the secret that a staged change replaces, also in a file without a record", async () => {
  await using it = await machineWith(FIRST);
  await (await it.boot()).apply(NEW_TOKEN, "onReboot", UNTRIED);
  await Deno.writeTextFile(join(it.directory, "config-77.yaml"), FIRST);
  const later = await it.boot();
  assert.deepEqual(filesWith(it.directory, machine.token!), []);
  await assert.rejects(later.apply(FIRST), REPLACED);
});

Deno.test("a trial of a secret can be rolled back, undone and repeated", async () => {
  await using it = await machineWith(FIRST);
  const node = await it.boot();
  await node.apply(NEW_TOKEN);
  await node.decide("no answer");
  assert.equal(node.status()[0], FIRST);
  assert.deepEqual(filesWith(it.directory, next.machineToken), []);
  await node.apply(NEW_TOKEN);
  await assert.rejects(node.apply(`${FIRST}# staged\n`, "onReboot"), REPLACED);
  await node.apply(FIRST);
  await node.apply(NEW_TOKEN);
  const interrupted = await it.boot();
  assert.equal(interrupted.status()[0], FIRST);
  await interrupted.apply(NEW_TOKEN);
  await interrupted.decide();
  await assert.rejects(interrupted.apply(FIRST), REPLACED);
});

Deno.test("a node keeps its secret if it cannot record the replacement", async () => {
  await using it = await machineWith(FIRST);
  const node = await it.boot();
  await Deno.mkdir(join(it.directory, "replaced-secrets"));
  await assert.rejects(node.apply(NEW_TOKEN, "auto", { allowReplacedSecrets: true }), /directory/i);
  assert.equal((await it.boot()).status()[0], FIRST);
});

Deno.test("a node refuses a replaced passphrase, and has no fast hash of it", async () => {
  await using it = await machineWith(withVolume("weak", "other"));
  const node = await it.boot();
  await node.apply(withVolume("new", "other"), "auto", UNTRIED);
  await assert.rejects(
    node.apply(withVolume("other", "weak")),
    /keys\[1\]\.static\.passphrase; copy/,
  );
  const [salt = ""] = (await Deno.readTextFile(join(it.directory, "replaced-secrets"))).split("\n");
  const fast = [createHash("sha256"), createHmac("sha256", salt)].map((one) =>
    one.update("weak").digest("base64")
  );
  for (const text of ["passphrase: weak", ...fast]) {
    assert.deepEqual(filesWith(it.directory, text), []);
  }
});

Deno.test("a node refuses a WireGuard key that was removed", async () => {
  const wireguard = { privateKey: btoa("k".repeat(32)) };
  const text = changed(FIRST, { "/machine/network/interfaces": [{ interface: "wg0", wireguard }] });
  await using it = await machineWith(text);
  const node = await it.boot();
  await node.apply(FIRST, "auto", UNTRIED);
  await assert.rejects(node.apply(text), /wireguard\.privateKey; copy/);
});

Deno.test("a node restores files, variables, logins and a removed volume from its history", async () => {
  const text = changed(withVolume("weak"), {
    "/machine/env": { A: "b" },
    "/machine/files": [{ path: "/var/a", op: "create", permissions: 0o600, content: "c" }],
    "/machine/registries": { config: { "r.test": { auth: { username: "u", password: "p" } } } },
    "/cluster/scheduler/env": { A: "d" },
  });
  await using it = await machineWith(text);
  const node = await it.boot();
  await node.apply(FIRST, "auto", UNTRIED);
  await node.apply(await node.changes.textOf(1));
  assert.equal(node.status()[0], text);
});

Deno.test("a control plane that became a worker can get the keys of its cluster again", async () => {
  await using it = await machineWith(FIRST);
  await (await it.boot()).apply(WORKER, "onReboot", UNTRIED);
  const worker = await it.boot();
  assert.deepEqual(filesWith(it.directory, btoa(cluster.etcd!.ca.key)), []);
  await worker.apply(FIRST, "onReboot");
});

Deno.test("a boot with persist: false does not take a replaced secret from its source", async () => {
  const [source, rotated] = [FIRST, NEW_TOKEN].map((text) => changed(text, { "/persist": false }));
  await using it = await machineWith(source!);
  await (await it.boot({ source })).apply(rotated!, "immediate", UNTRIED);
  const later = await it.boot({ source });
  assert.equal(later.status()[0], rotated);
  assert.match(
    later.lines.join("\n"),
    /secrets in machine\.token have since been rotated; update the configuration at its source/,
  );
  assert.equal((await it.boot({ source: `${rotated}# new\n` })).status()[0], `${rotated}# new\n`);
});
