/**
 * Tests what add-ons require of a node's kernel. The pods are static, and the cluster is never
 * bootstrapped, so the machine runs no control plane.
 */
import assert from "node:assert/strict";
import { lacksProgram } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { HOST_TOOLS, toolsImage } from "../addons/images.ts";
import {
  ADDONS,
  assertStepsPassed,
  hostPod,
  machinePod,
  outputPart,
  resultPath,
} from "../addons/requirements.ts";
import { type Cluster, clusterTest, startCluster } from "../support/kubernetes.ts";
import { BOOT_MS, EVENT_MS, textOf, until } from "../support/node.ts";

const unless = lacksProgram(...HOST_TOOLS);

const all = new AsyncDisposableStack();
let cluster: Cluster;

Deno.test.afterAll(() => all.disposeAsync());

async function outputOf(pod: string, timeoutMs: number): Promise<string> {
  const { node, talosctl } = cluster;
  let output = "";
  const read = async () =>
    void (output = await textOf(node.machine.read({ path: resultPath(pod) })));
  await until(read, timeoutMs, node.vm, 3_000).catch(async (cause) => {
    const { stdout } = await talosctl.run(["logs", "kubelet"]);
    const lines = stdout.split("\n").filter((line) => line.includes(`${pod}-`)).slice(-10);
    throw new Error(`The pod ${pod} has not ended:\n${lines.join("\n")}`, { cause });
  });
  return output;
}

clusterTest("a static pod of machine.files runs before the bootstrap", async () => {
  const { path } = all.use(await tempDir());
  const steps = ["add", "delete"].map((verb) => `ip address ${verb} 10.0.2.50/32 dev eth0`);
  const file = {
    op: "create",
    path: "/etc/kubernetes/manifests/announcer.yaml",
    permissions: 0o644,
    content: JSON.stringify(hostPod("announcer", steps)),
  };
  cluster = all.use(
    await startCluster({
      built: [await toolsImage(path)],
      keepsConfig: true,
      hasVolumeDisk: true,
      patch: [
        { op: "add", path: "/machine/files", value: [file] },
        { op: "add", path: "/machine/pods", value: [machinePod("addons")] },
      ],
    }),
  );
  await cluster.node.ready();
  assertStepsPassed(await outputOf("announcer", BOOT_MS));
}, { unless, startsMachine: true });

for (const addon of ADDONS) {
  clusterTest(`a pod performs the first steps of ${addon}`, async () => {
    assertStepsPassed(outputPart(await outputOf("addons", BOOT_MS), addon));
  }, { unless });
}

clusterTest("/sbin/poweroff, which the kernel runs, starts the shutdown sequence", async () => {
  const { node: { vm }, talosctl } = cluster;
  // The delay lets the call end first.
  const value = [hostPod("poweroff", ["sleep 3; nsenter -t 1 -m /sbin/poweroff"])];
  const patch = JSON.stringify([{ op: "replace", path: "/machine/pods", value }]);
  await talosctl.print(["patch", "mc", "--skip-trial", "--patch", patch]);
  await vm.off(EVENT_MS);
  assert.match(await vm.console(), /SIGPWR received[^]*shutdown sequence: done/);
}, { unless });
