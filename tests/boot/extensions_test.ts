/**
 * Tests the provided extensions on one machine. Its pods are static, and the cluster is never
 * bootstrapped, so it runs no control plane.
 */
// @size long
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { run } from "../../mkimage/tools.ts";
import { HOST_TOOLS, TOOLS, toolsImage } from "../addons/images.ts";
import { assertStepsPassed, hostPod, resultPath } from "../addons/requirements.ts";
import { BOOTED } from "../support/disk_node.ts";
import { extendedImage, EXTENSIONS, listedExtensions } from "../support/extended_image.ts";
import { agentArguments, askAgent } from "../support/guest_agent.ts";
import { type IscsiTarget, iscsiTargets } from "../support/iscsi_target.ts";
import { type Cluster, clusterTest, startCluster } from "../support/kubernetes.ts";
import { EVENT_MS, textOf } from "../support/node.ts";

const unless = lacksProgram("cpio", ...HOST_TOOLS);
const BOOT_ID = "/proc/sys/kernel/random/boot_id";

const all = new AsyncDisposableStack();
let cluster: Cluster;
let agentSocket: string;
/** The targets of the kubelet's volume, and of the pod that works like Longhorn. */
let volume: IscsiTarget;
let longhorn: IscsiTarget;
let firstBoot = "";

Deno.test.afterAll(() => all.disposeAsync());

const print = (...args: string[]) => cluster.talosctl.print(args);

/** Adds the ID of each boot to a file on an iSCSI volume, and keeps the volume mounted. */
function volumePod(): Record<string, unknown> {
  const script = `cat ${BOOT_ID} >> /volume/boots; cp /volume/boots /results/volume; ` +
    "trap exit TERM; sleep 9999 & wait";
  const iscsi = { targetPortal: volume.portal, iqn: volume.iqn, lun: 1, fsType: "ext4" };
  const hostPath = { path: resultPath(""), type: "DirectoryOrCreate" };
  const volumeMounts = ["volume", "results"].map((name) => ({ name, mountPath: `/${name}` }));
  return {
    metadata: { name: "volume", namespace: "default" },
    spec: {
      hostNetwork: true,
      containers: [{ name: "sh", image: TOOLS, command: ["sh", "-c", script], volumeMounts }],
      volumes: [{ name: "volume", iscsi }, { name: "results", hostPath }],
    },
  };
}

/** Returns a pod that attaches a disk as Longhorn does, runs `use` with it, and then `more`. */
function longhornPod(name: string, use: (device: string) => string, ...more: string[]) {
  const { portal, iqn } = longhorn;
  const ns = "/proc/$(pidof iscsid)/ns";
  const iscsiadm = `nsenter --mount=${ns}/mnt --net=${ns}/net iscsiadm`;
  const node = `${iscsiadm} -m node -T ${iqn}`;
  const device = `/host/dev/disk/by-path/ip-${portal}-iscsi-${iqn}-lun-1`;
  return hostPod(name, [
    "nsenter -t 1 -m iscsiadm --version",
    `${iscsiadm} -m discovery -t sendtargets -p ${portal} | grep ${iqn}`,
    `${node} -o update -n node.session.err_timeo.abort_timeout -v 15`,
    `${node} -p ${portal} --login`,
    `timeout 60 sh -c 'until test -b ${device}; do sleep 1; done'`,
    `${iscsiadm} -m session -P 3 | grep 'Attached scsi disk'`,
    use(device),
    ...more.map((step) => step.replace("NODE", node)),
  ], { "/dev": "Directory" });
}

async function setPods(...value: unknown[]): Promise<void> {
  const patch = JSON.stringify([{ op: "replace", path: "/machine/pods", value }]);
  await print("patch", "mc", "--skip-trial", "--patch", patch);
}

/** Waits until the output of a pod contains `text`, and returns it. */
async function outputOf(pod: string, text = ""): Promise<string> {
  let output = "";
  await cluster.until(async () => {
    output = await textOf(cluster.node.machine.read({ path: resultPath(pod) }));
    assert.ok(output.includes(text), output);
  }, EVENT_MS * 1.25).catch(async (cause) => {
    const logs = await print("logs", "kubelet") + await print("logs", "ext-iscsid");
    const lines = logs.split("\n").filter((line) => RegExp(`${pod}-|iscsi`, "i").test(line));
    const runtime = await print("containers", "-k") + await print("logs", "cri", "--tail", "15");
    const steps = (await cluster.talosctl.run(["read", resultPath(`.${pod}`)])).stdout;
    const facts = [...lines.slice(-30), runtime, steps].join("\n");
    throw new Error(`The pod ${pod} has no result:\n${facts}`, { cause });
  });
  return output;
}

clusterTest("a node boots with extensions, although one of their services fails", async () => {
  const { path } = all.use(await tempDir());
  const startTarget = await iscsiTargets(path);
  volume = all.use(await startTarget("volume"));
  longhorn = all.use(await startTarget("longhorn"));
  agentSocket = join(path, "agent.sock");
  const writer = longhornPod(
    "writer",
    (device) => `echo from-the-first-boot | dd of=${device} conv=fsync`,
    "nsenter -t 1 -m fstrim /var",
    "nsenter --mount=/proc/$(pidof kubelet)/ns/mnt fstrim /var",
  );
  const values = {
    "pods": [volumePod(), writer],
    "kernel": { modules: [{ name: "i915" }] },
    // There is no controller manager that could attach the volume.
    "kubelet/extraConfig": { enableControllerAttachDetach: false },
  };
  cluster = all.use(
    await startCluster({
      built: [await toolsImage(path)],
      keepsConfig: true,
      machine: { image: await extendedImage(), args: agentArguments(agentSocket) },
      patch: Object.entries(values)
        .map(([key, value]) => ({ op: "add", path: `/machine/${key}`, value })),
    }),
  );
  await cluster.node.vm.until(BOOTED, EVENT_MS * 2);
  firstBoot = await print("read", BOOT_ID);
  assert.deepEqual(await listedExtensions(cluster.talosctl), EXTENSIONS);
}, { unless, startsMachine: true });

clusterTest("why names a service that reads a disk without permission", async () => {
  await cluster.until(async () => {
    const { stdout } = await cluster.talosctl.run(["why", "--all"]);
    const text = stdout.replaceAll(/\s+/g, " ");
    assert.match(text, /cannot open '\/dev\/vda' for reading: Permission denied/);
    assert.match(text, /talosctl .*-n \S+ logs ext-reader/);
  }, EVENT_MS / 4);
  assert.match(await print("logs", "ext-reader"), /Permission denied/);
}, { unless });

clusterTest("a service that floods its log is slowed down, and can be stopped", async () => {
  const pid = (await print("read", "/sys/fs/cgroup/system/ext-flood/cgroup.procs")).trim();
  const written = Number(/wchar: (\d+)/.exec(await print("read", `/proc/${pid}/io`))![1]);
  const seconds = parseFloat(await print("read", "/proc/uptime"));
  assert.ok(written < 16_000 * seconds, `${written} bytes in ${seconds} s`);
  await print("service", "ext-flood", "stop");
  assert.match(await print("services"), /ext-flood +Finished/);
}, { unless });

clusterTest("an extension's driver loads, and its firmware is present", async () => {
  assert.match(await print("read", "/proc/modules"), /^i915 /m);
  assert.match(await print("list", "/lib/firmware/i915"), /tgl_guc_70\.bin/);
}, { unless });

clusterTest("the microcode is at the start of the initramfs, uncompressed", async () => {
  const file = join(await extendedImage(), "initramfs-amd64.xz");
  const names = (await run("cpio", ["--list", "--quiet", "--file", file])).trim().split("\n");
  assert.deepEqual(names.slice(-3), [
    "kernel/x86/microcode/GenuineIntel.bin",
    "kernel/x86/microcode/AuthenticAMD.bin",
    "rootfs.sqsh",
  ]);
}, { unless });

clusterTest("the guest agent reports the addresses, and refuses to run a program", async () => {
  assert.match(
    await askAgent(agentSocket, "guest-network-get-interfaces"),
    /"ip-address": "10\.0\.2\.15"/,
  );
  assert.match(
    await askAgent(agentSocket, "guest-exec", { path: "/usr/sbin/shutdown" }),
    /disabled/,
  );
  assert.match(await print("services"), /ext-qemu-guest-agent +Running +OK/);
}, { unless });

clusterTest(
  "a pod attaches a disk and trims /var with the host's programs, as Longhorn does",
  async () => {
    assertStepsPassed(await outputOf("writer"));
    assert.ok(Buffer.from(await Deno.readFile(longhorn.disk)).includes("from-the-first-boot"));
  },
  { unless },
);

clusterTest("a pod writes to a volume of the type iscsi", async () => {
  await outputOf("volume", firstBoot);
}, { unless });

clusterTest("after a reboot, a pod finds the disk and its data as Longhorn does", async () => {
  const { vm } = cluster.node;
  await setPods(volumePod());
  const from = (await vm.console()).length;
  await print("reboot", "--wait=false");
  await vm.until(BOOTED, EVENT_MS * 2, from);
  await setPods(
    volumePod(),
    longhornPod(
      "reader",
      (device) => `head -n 1 ${device} | grep -x from-the-first-boot`,
      "NODE --logout",
      "NODE -o delete",
    ),
  );
  assertStepsPassed(await outputOf("reader"));
}, { unless });

clusterTest("after the reboot, a pod reads what it wrote to the volume", async () => {
  const boot = await print("read", BOOT_ID);
  assert.notEqual(boot, firstBoot);
  assert.ok((await outputOf("volume", boot)).startsWith(firstBoot));
}, { unless });

clusterTest("the guest agent starts the shutdown sequence", async () => {
  const { vm } = cluster.node;
  // There is no response to this command, except for an error.
  const response = await askAgent(agentSocket, "guest-shutdown").catch(() => "");
  assert.equal(response, "");
  await vm.off(EVENT_MS);
  assert.match(await vm.console(), /SIGPWR received[^]*shutdown sequence: done/);
}, { unless });
