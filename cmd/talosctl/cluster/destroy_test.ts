import assert from "node:assert/strict";
import { isRunning } from "$lib/process/mod.ts";
import {
  addContext,
  contextOf,
  openTalosconfig,
  saveTalosconfig,
  Talosconfig,
} from "$lib/talosconfig/mod.ts";
import { mergeIntoFile } from "../kubernetes/kubeconfig.ts";
import { KUBECONFIG } from "../testing/kubernetes.ts";
import { destroyCluster } from "./destroy.ts";
import { getProcessRef } from "./process.ts";
import { type ClusterState, findState, saveState } from "./state.ts";

const rename = { onConflict: () => Promise.resolve("rename" as const) };
const PEM = { ca: "-----BEGIN A", crt: "-----BEGIN B", key: "-----BEGIN C" };

function withContexts(...names: string[]): Talosconfig {
  return names.reduce(
    (config, name) => addContext(config, name, contextOf(PEM)),
    Talosconfig.empty(),
  );
}

Deno.test("destroyCluster() ends processes and removes contexts and files, also when called twice", async () => {
  const root = await Deno.makeTempDir();
  const directory = `${root}/c`;
  const talosconfig = `${root}/talosconfig`;
  await saveTalosconfig(Deno, talosconfig, withContexts("other", "c"));
  const child = new Deno.Command("sleep", { args: ["60"] }).spawn();
  const process = await getProcessRef("qemu", child.pid);
  const state: ClusterState = {
    provisioner: "qemu",
    name: "c",
    network: { name: "c", cidr: "10.0.2.0/24", gateway: "10.0.2.2", mtu: 1500 },
    nodes: [],
    processes: [process],
    talosconfig: { path: talosconfig, context: "c" },
    kubeconfig: { path: `${root}/kubeconfig`, context: "admin@test" },
  };
  const mine = "kind: Config\ncontexts:\n  - name: mine\n    context: { cluster: work }\n";
  await Deno.writeTextFile(`${root}/kubeconfig`, mine);
  await mergeIntoFile(`${root}/kubeconfig`, KUBECONFIG, rename);
  await saveState(directory, state);
  assert.equal(await destroyCluster(directory, () => {}), true);
  assert.equal(await isRunning(process), false);
  assert.deepEqual((await openTalosconfig(Deno, talosconfig)).names, ["other"]);
  const kubeconfig = await Deno.readTextFile(`${root}/kubeconfig`);
  assert.deepEqual([kubeconfig.includes("mine"), kubeconfig.includes("test")], [true, false]);
  await assert.rejects(Deno.stat(directory), Deno.errors.NotFound);
  assert.equal(await destroyCluster(directory, () => {}), false);
  await child.status;
  await Deno.remove(root, { recursive: true });
});

Deno.test("destroyCluster() ends a machine that an interrupted create did not record", async () => {
  const root = await Deno.makeTempDir();
  const node = `${root}/c/c-master-1`;
  await Deno.mkdir(node, { recursive: true });
  // Like QEMU, this process has the node's directory in its arguments. The other one does not.
  const ours = new Deno.Command("sh", { args: ["-c", "sleep 60; true", `${node}/disk.raw`] })
    .spawn();
  const bystander = new Deno.Command("sleep", { args: ["60"] }).spawn();
  await Deno.mkdir(`${root}/c/c-master-2`);
  await Deno.writeTextFile(`${node}/qemu.pid`, String(ours.pid));
  await Deno.writeTextFile(`${root}/c/c-master-2/qemu.pid`, String(bystander.pid));
  assert.equal(await destroyCluster(`${root}/c`, () => {}), true);
  assert.equal((await ours.status).signal, "SIGTERM");
  const process = await getProcessRef("qemu", bystander.pid);
  assert.ok(await isRunning(process));
  bystander.kill("SIGKILL");
  await bystander.status;
  await Deno.remove(root, { recursive: true });
});

for (const text of ["", '{"name":', "{}"]) {
  Deno.test(`destroyCluster() ends only its machines and removes the files when the state is '${text}'`, async () => {
    const root = await Deno.makeTempDir();
    const directory = `${root}/c`;
    const node = `${root}/c/c-master-1`;
    const ours = new Deno.Command("sh", { args: ["-c", "read line", node], stdin: "piped" })
      .spawn();
    const bystander = new Deno.Command("sleep", { args: ["60"] }).spawn();
    try {
      await Deno.mkdir(node, { recursive: true });
      await Deno.mkdir(`${directory}/c-master-2`);
      await Deno.writeTextFile(`${node}/qemu.pid`, String(ours.pid));
      await Deno.writeTextFile(`${directory}/c-master-2/qemu.pid`, String(bystander.pid));
      await Deno.writeTextFile(`${directory}/state.json`, text);
      await assert.rejects(
        findState(directory),
        /"talosctl cluster destroy --name c --state /,
      );
      const lines: string[] = [];
      assert.equal(await destroyCluster(directory, (line) => lines.push(line)), true);
      assert.equal((await ours.status).signal, "SIGTERM");
      assert.ok(await isRunning(await getProcessRef("qemu", bystander.pid)));
      await assert.rejects(Deno.stat(directory), Deno.errors.NotFound);
      assert.match(lines[0]!, /state file is corrupted: .* contexts/);
    } finally {
      await ours.stdin.close();
      bystander.kill("SIGKILL");
      await Promise.all([ours.status, bystander.status]);
      await Deno.remove(root, { recursive: true });
    }
  });
}
