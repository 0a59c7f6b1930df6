import assert from "node:assert/strict";
import { dirname } from "node:path/posix";
import { eventually } from "$lib/clock/testing.ts";
import { IMAGES, type MachineConfig } from "$lib/config/mod.ts";
import { parseReference, type Registries } from "$lib/containerd/mod.ts";
import type { Pass } from "$lib/cosi/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { exists, tempDir } from "$lib/files/mod.ts";
import { Service } from "$lib/resources/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { PodRegistries, podRegistriesController } from "./pod_registries.ts";
import { registriesSetting } from "./registries.ts";

const PEER = "[host.'http://10.0.2.15:30021']\n";
const MIRROR = { endpoints: ["https://mirror.test"] };

async function makeNode() {
  const root = await tempDir();
  const directories = {
    node: `${root.path}/node`,
    addons: `${root.path}/addons`,
    links: `${root.path}/links`,
  };
  await Deno.mkdir(directories.addons);
  const registries = new PodRegistries(directories);
  const setting = registriesSetting(registries, () => {});
  return {
    ...directories,
    registries,
    async configure(settings: Registries, type = "join") {
      const config = { machine: { type, registries: settings }, cluster: {} } as MachineConfig;
      const spec = await setting.plan(config, {} as Pass);
      await setting.apply(spec, undefined, AbortSignal.timeout(9000));
    },
    async writeAsPod(...names: string[]) {
      for (const name of names) {
        const path = `${directories.addons}/${name}/hosts.toml`;
        await Deno.mkdir(dirname(path), { recursive: true });
        await Deno.writeTextFile(path, PEER);
      }
    },
    /** Returns the file that containerd would use for a registry, in the order of its search. */
    async fileFor(registry: string): Promise<string> {
      for (const name of [registry.replace(/:(\d+)$/, "_$1_"), registry, "_default"]) {
        const directory = `${directories.links}/${name}`;
        if (!await exists(`${directory}/`)) continue;
        return await Deno.readTextFile(`${directory}/hosts.toml`).catch(() => "");
      }
      return "";
    },
    [Symbol.asyncDispose]: () => root[Symbol.asyncDispose](),
  };
}

Deno.test("PodRegistries uses the default file of an add-on without an update", async () => {
  await using node = await makeNode();
  await node.configure({});
  assert.equal(await node.fileFor("quay.io"), "");
  await node.writeAsPod("_default");
  assert.equal(await node.fileFor("quay.io"), PEER);
});

Deno.test("PodRegistries prefers machine.registries under each name of a registry", async () => {
  await using node = await makeNode();
  await node.writeAsPod("_default", "quay.io", "own.test:5000", "own.test_5000_");
  await node.configure({ mirrors: { "quay.io": MIRROR, "own.test:5000": MIRROR } });
  assert.match(await node.fileFor("quay.io"), /mirror\.test/);
  assert.match(await node.fileFor("own.test:5000"), /mirror\.test/);
  await node.configure({ mirrors: { "*": MIRROR } });
  for (const registry of ["quay.io", "own.test:5000", "ghcr.io"]) {
    assert.match(await node.fileFor(registry), /mirror\.test/, registry);
  }
  await node.configure({});
  assert.equal(await node.fileFor("quay.io"), PEER);
});

/** The last two can be named by another control plane's configuration, or by a manifest. */
const DEPLOYED_REGISTRIES = [
  ...new Set(Object.values(IMAGES).map((image) => parseReference(image).registry)),
  "own.test:5000",
  "next.test",
];

for (const type of ["controlplane", "init"]) {
  Deno.test(`PodRegistries ignores the files of add-ons on a node of type ${type}`, async () => {
    await using node = await makeNode();
    await node.writeAsPod("_default", "ghcr.io", "own.test_5000_");
    await node.configure({ mirrors: { "quay.io": MIRROR } }, type);
    await node.writeAsPod("registry.k8s.io");
    node.registries.update();
    for (const registry of DEPLOYED_REGISTRIES) {
      assert.equal(await node.fileFor(registry), "", registry);
    }
    assert.match(await node.fileFor("quay.io"), /mirror\.test/);
  });
}

Deno.test("PodRegistries stops using peers when a worker becomes a control plane", async () => {
  await using node = await makeNode();
  await node.writeAsPod("_default", "ghcr.io");
  await node.configure({});
  for (const registry of DEPLOYED_REGISTRIES) assert.equal(await node.fileFor(registry), PEER);
  await node.configure({}, "controlplane");
  for (const registry of DEPLOYED_REGISTRIES) {
    assert.equal(await node.fileFor(registry), "", registry);
  }
});

Deno.test("registriesSetting() neither adds nor removes files where pods write", async () => {
  await using node = await makeNode();
  await node.writeAsPod("quay.io", "_backup");
  const auth = { username: "me", password: "secret" };
  const tls = { clientIdentity: { crt: "certificate", key: "key" } };
  const listing = async () => (await new Deno.Command("find", { args: [node.addons] }).output());
  const before = await listing();
  await node.configure({ config: { "quay.io": { auth, tls } } });
  assert.ok((await node.fileFor("quay.io")).includes(base64("me:secret")));
  assert.deepEqual((await listing()).stdout, before.stdout);
  await node.configure({});
  assert.deepEqual((await listing()).stdout, before.stdout);
  assert.equal(await node.fileFor("quay.io"), PEER);
});

Deno.test("podRegistriesController() follows the registries that an add-on names", async () => {
  await using node = await makeNode();
  await node.configure({ mirrors: { "talos.invalid": MIRROR } });
  await using world = new ControllerHarness(podRegistriesController(node.registries));
  await world.put(Service, "cri", { running: true, healthy: true });
  await world.settled();
  await node.writeAsPod("quay.io");
  await eventually(async () => assert.equal(await node.fileFor("quay.io"), PEER));
  // Spegel empties the directory at each start.
  await Deno.remove(`${node.addons}/quay.io`, { recursive: true });
  await eventually(() => assert.rejects(Deno.lstat(`${node.links}/quay.io`)));
  assert.match(await node.fileFor("talos.invalid"), /mirror\.test/);
});
