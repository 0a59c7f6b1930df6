/**
 * Tests what add-ons require of a node's kernel, and the filter of cloud metadata. The pods are
 * static, and the cluster is never bootstrapped, so the machine runs no control plane.
 */
// @size long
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

const BRIDGE = {
  type: "bridge",
  isDefaultGateway: true,
  ipMasq: true,
  ipam: { type: "host-local", subnet: "10.244.0.0/24" },
};

const all = new AsyncDisposableStack();
let cluster: Cluster;
/** URL of the metadata service, as the machine sees it. */
let metadata: string;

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

/** Serves the configuration as the user data of the platform `nocloud`. Returns the URL. */
function serveMetadata(): string {
  const { addr } = all.use(Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    ({ url }) => new Response(url.endsWith("/user-data") ? cluster.config : "{}"),
  ));
  return `http://10.0.2.2:${addr.port}/`;
}

async function set(path: string, value: unknown): Promise<void> {
  const patch = JSON.stringify([{ op: "add", path, value }]);
  await cluster.talosctl.print(["patch", "mc", "--skip-trial", "--patch", patch]);
}

clusterTest("a static pod from machine.files runs before the bootstrap", async () => {
  const { path } = all.use(await tempDir());
  const steps = ["add", "delete"].map((verb) => `ip address ${verb} 10.0.2.50/32 dev eth0`);
  const network = JSON.stringify({ cniVersion: "1.0.0", name: "pods", plugins: [BRIDGE] });
  steps.push(`echo '${network}' >/host/etc/cni/net.d/00-bridge.conflist`);
  const file = {
    op: "create",
    path: "/etc/kubernetes/manifests/announcer.yaml",
    permissions: 0o644,
    content: JSON.stringify(hostPod("announcer", steps, { "/etc/cni/net.d": "DirectoryOrCreate" })),
  };
  metadata = serveMetadata();
  cluster = all.use(
    await startCluster({
      machine: { arguments: ["talos.platform=nocloud", `ds=nocloud;s=${metadata}`] },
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

clusterTest("a pod reads the user data only with podMetadataAccess", async () => {
  const download = async (name: string) => {
    const pod = hostPod(name, [`wget -q -O - ${metadata}user-data | grep clusterName`]);
    await set("/machine/pods", [{ ...pod, spec: { ...pod.spec as object, hostNetwork: false } }]);
    return await outputOf(name, EVENT_MS);
  };
  assert.match(await download("filtered"), /Connection refused/);
  await set("/machine/features", { podMetadataAccess: true });
  assertStepsPassed(await download("allowed"));
}, { unless });

clusterTest("/sbin/poweroff, which the kernel runs, starts the shutdown sequence", async () => {
  const { vm } = cluster.node;
  // The delay lets the call end first.
  await set("/machine/pods", [hostPod("poweroff", ["sleep 3; nsenter -t 1 -m /sbin/poweroff"])]);
  await vm.off(EVENT_MS);
  assert.match(await vm.console(), /SIGPWR received[^]*shutdown sequence: done/);
}, { unless });
