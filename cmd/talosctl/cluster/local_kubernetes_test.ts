import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { denoHost } from "../host.ts";
import { Session } from "../session.ts";
import { localKubernetes, saveState } from "./state.ts";

Deno.test("localKubernetes() returns the Kubernetes URL if the context belongs to a local cluster", async () => {
  await using home = await tempDir("local-kubernetes-test-");
  const output = { out: () => {}, err: () => {} };
  const chosen = (context: string) =>
    new Session({ context }, output, denoHost({ HOME: home.path }, output));
  const talosconfig = join(home.path, ".talos", "config");
  assert.equal(await localKubernetes(chosen("demo")), "", "there is no local cluster");

  const directory = join(home.path, ".talos", "clusters", "demo");
  await Deno.mkdir(directory, { recursive: true });
  await Deno.writeTextFile(
    talosconfig,
    "context: demo\ncontexts:\n  demo: { endpoints: [127.0.0.1] }\n  other: { endpoints: [] }\n",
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
  const output = { out: () => {}, err: () => {} };
  const session = new Session({ context: "remote" }, output, denoHost({ HOME: home.path }, output));
  const root = join(home.path, ".talos", "clusters");
  await Deno.mkdir(join(root, "damaged"), { recursive: true });
  await Deno.writeTextFile(join(root, ".DS_Store"), "");
  assert.equal(await localKubernetes(session), "");
  await Deno.writeTextFile(join(root, "damaged", "state.json"), "{");
  assert.equal(await localKubernetes(session), "");
});
