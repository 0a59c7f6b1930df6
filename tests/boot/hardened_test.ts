/** Tests that a node with the hardened kernel installs itself, runs pods and refuses modules. */
// @size long
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { AGNHOST, bootstrap, clusterTest, untilHealthy } from "../support/kubernetes.ts";
import { startNetbootCluster } from "../support/netboot_cluster.ts";
import { BOOT_MS } from "../support/node.ts";

const ENOSYS = 38;
const EAFNOSUPPORT = 97;
/** The number and the first two arguments of each system call, on amd64. */
const CALLS = { "init-module": [175, 0, 0], "crypto-socket": [41, 38, 5] } as const;

const unless = await diskSkipReason();

let scratch: TempDir;
let cluster: Awaited<ReturnType<typeof startNetbootCluster>>;

Deno.test.afterAll(async () => {
  await cluster?.[Symbol.asyncDispose]();
  await scratch?.[Symbol.asyncDispose]();
});

/** Makes a system call in a privileged pod, and returns its error number. */
async function errnoInPod(name: keyof typeof CALLS): Promise<number> {
  const [number, first, second] = CALLS[name];
  const program = join(scratch.path, name);
  await Deno.writeTextFile(
    `${program}.s`,
    `.globl _start
    _start: mov $${number}, %eax; mov $${first}, %edi; mov $${second}, %esi; xor %edx, %edx; syscall
    neg %eax; mov %eax, %edi; mov $60, %eax; syscall
    `,
  );
  await run("gcc", ["-nostdlib", "-static", "-o", program, `${program}.s`]);
  const call = Buffer.from(await Deno.readFile(program)).toString("base64");
  const metadata = { name, namespace: "kube-system" };
  const { kubectl } = cluster;
  await kubectl.apply({ apiVersion: "v1", kind: "ConfigMap", metadata, binaryData: { call } });
  await kubectl.apply({
    apiVersion: "v1",
    kind: "Pod",
    metadata,
    spec: {
      restartPolicy: "Never",
      containers: [{
        name,
        image: AGNHOST,
        command: ["/program/call"],
        securityContext: { privileged: true },
        volumeMounts: [{ name, mountPath: "/program" }],
      }],
      volumes: [{ name, configMap: { name, defaultMode: 0o755 } }],
    },
  });
  const exitCode = async () => {
    const { status } = await kubectl.get("-n", "kube-system", "pod", name);
    return status.containerStatuses[0].state.terminated.exitCode;
  };
  await cluster.until(async () => void await exitCode(), BOOT_MS);
  return await exitCode();
}

clusterTest("a machine installs the hardened image and becomes Ready", async () => {
  scratch = await tempDir();
  const image = join(scratch.path, "image");
  const build = ["task", "image", "--fast", "--flavor", "hardened", "--output", image];
  await run(Deno.execPath(), build, { cwd: ROOT });
  cluster = await startNetbootCluster(image, scratch.path);
  await bootstrap(cluster);
  await untilHealthy(cluster);
  const { items: [node] } = await cluster.kubectl.get("nodes");
  assert.match(node.status.nodeInfo.kernelVersion, /-talos$/);
  assert.match(await cluster.talosctl.print(["get", "upgradestatus"]), / A +permanent/);
}, { unless, startsMachine: true });

clusterTest("a privileged pod runs, but cannot load a module", async () => {
  assert.equal(await errnoInPod("init-module"), ENOSYS);
}, { unless });

clusterTest("a privileged pod cannot open a crypto socket", async () => {
  assert.equal(await errnoInPod("crypto-socket"), EAFNOSUPPORT);
}, { unless });

clusterTest("the node reports a module in its configuration that it cannot load", async () => {
  const { talosctl } = cluster;
  const patch = [{ op: "add", path: "/machine/kernel", value: { modules: [{ name: "kvm" }] } }];
  await talosctl.print(["patch", "mc", "--patch", JSON.stringify(patch)]);
  await cluster.until(async () => {
    assert.match(await talosctl.print(["get", "problems", "--output", "yaml"]), /kvm/);
  }, BOOT_MS);
}, { unless });
