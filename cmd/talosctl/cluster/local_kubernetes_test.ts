import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { readFolderContext } from "../folder/context.ts";
import { readFolderIdentity } from "../folder/identity.ts";
import { denoHost } from "../host.ts";
import { Session } from "../session.ts";
import { localKubernetes, saveState } from "./state.ts";

function sessionOf(home: string, context: string): Session {
  const output = { out: () => {}, err: () => {} };
  const host = denoHost({ HOME: home }, output);
  const source = { readFolder: readFolderContext, readIdentity: readFolderIdentity };
  return new Session({ context }, output, host, new Set(), source);
}

Deno.test("localKubernetes() returns the Kubernetes URL if the context belongs to a local cluster", async () => {
  await using home = await tempDir("local-kubernetes-test-");
  const chosen = (context: string) => sessionOf(home.path, context);
  const talosconfig = join(home.path, ".talos", "config");
  assert.equal(await localKubernetes(chosen("demo")), "", "there is no local cluster");

  const directory = join(home.path, ".talos", "clusters", "demo");
  await Deno.mkdir(directory, { recursive: true });
  await Deno.writeTextFile(
    talosconfig,
    "context: demo\ncontexts:\n  demo: { endpoints: [127.0.0.1] }\n  other: { endpoints: [a] }\n",
  );
  await saveState(directory, {
    provisioner: "qemu",
    name: "demo",
    nodes: [],
    processes: [],
    network: { name: "demo", cidr: "10.0.2.0/24", gateway: "10.0.2.2", mtu: 1500 },
    endpoint: "https://127.0.0.1:4711",
    talosconfig: { path: talosconfig, context: "demo" },
  });
  assert.equal(await localKubernetes(chosen("")), "https://127.0.0.1:4711");
  assert.equal(await localKubernetes(chosen("demo")), "https://127.0.0.1:4711");
  assert.equal(await localKubernetes(chosen("other")), "");
});

Deno.test("localKubernetes() skips plain files and damaged states", async () => {
  await using home = await tempDir("local-kubernetes-test-");
  const session = sessionOf(home.path, "remote");
  const root = join(home.path, ".talos", "clusters");
  await Deno.mkdir(join(root, "damaged"), { recursive: true });
  await Deno.writeTextFile(join(root, ".DS_Store"), "");
  const talosconfig = "contexts: { remote: { endpoints: [a] } }";
  await Deno.writeTextFile(join(home.path, ".talos", "config"), talosconfig);
  assert.equal(await localKubernetes(session), "");
  await Deno.writeTextFile(join(root, "damaged", "state.json"), "{");
  assert.equal(await localKubernetes(session), "");
});
