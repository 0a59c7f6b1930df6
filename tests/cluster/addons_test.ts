/** Runs real add-ons from their upstream manifests, and other add-ons' host setup steps. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { addonImages, HOST_TOOLS, NODE_EXPORTER, TOOLS, toolsImage } from "../addons/images.ts";
import { LOCAL_PATH, METRICS_SERVER, moduleSources } from "../addons/programs.ts";
import {
  ADDONS,
  assertStepsPassed,
  hostPod,
  requirementsPod,
  resultPath,
} from "../addons/requirements.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOT_MS } from "../support/node.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { joinMachine, MACHINE } from "./joined_machine.ts";

const MASTER = "test-master-1";
const WORKER = "test-worker-1";
const LIMIT_MS = 120_000;
const LONG = { size: "long", unless: lacksProgram(...HOST_TOOLS) } as const;

const all = new AsyncDisposableStack();
let cluster: ContainerCluster;

Deno.test.afterAll(() => all.disposeAsync());

/** Retries `attempt`. If it keeps failing, adds the events and the logs of `workload`. */
async function untilWorks(
  [namespace, workload]: readonly [string, string],
  attempt: () => Promise<unknown>,
  timeoutMs = LIMIT_MS,
): Promise<void> {
  await eventually(attempt, timeoutMs).catch(async (cause) => {
    const texts = [["get", "pods"], ["events", "--types=Warning"], ["logs", "--tail=40", workload]]
      .map((args) => cluster.kubectl.run([...args, "-n", namespace]));
    const shown = (await Promise.all(texts)).map(({ stdout, stderr }) => stdout + stderr);
    throw new Error(`${workload} does not work:\n${shown.join("\n")}`, { cause });
  });
}

const sleeper = (name: string) => ({
  apiVersion: "v1",
  kind: "Pod",
  metadata: { name, namespace: "kube-system" },
  spec: {
    hostNetwork: true,
    terminationGracePeriodSeconds: 1,
    containers: [{ name, image: TOOLS, command: ["sleep", "86400"] }],
  },
});

/** A pod that adds a line to a file on its volume at each start, and prints the file. */
const WRITER = [
  {
    apiVersion: "v1",
    kind: "PersistentVolumeClaim",
    metadata: { name: "data" },
    spec: {
      storageClassName: "local-path",
      accessModes: ["ReadWriteOnce"],
      resources: { requests: { storage: "1Mi" } },
    },
  },
  {
    apiVersion: "apps/v1",
    kind: "Deployment",
    metadata: { name: "writer" },
    spec: {
      selector: { matchLabels: { app: "writer" } },
      template: {
        metadata: { labels: { app: "writer" } },
        spec: {
          terminationGracePeriodSeconds: 1,
          containers: [{
            name: "writer",
            image: TOOLS,
            command: ["sh", "-c", "echo start >> /data/starts; cat /data/starts; sleep 86400"],
            volumeMounts: [{ name: "data", mountPath: "/data" }],
          }],
          volumes: [{ name: "data", persistentVolumeClaim: { claimName: "data" } }],
        },
      },
    },
  },
];

/** As in the chart prometheus-node-exporter. */
const EXPORTER = {
  apiVersion: "v1",
  kind: "Pod",
  metadata: { name: "node-exporter", namespace: "kube-system" },
  spec: {
    nodeName: WORKER,
    hostNetwork: true,
    hostPID: true,
    securityContext: { runAsUser: 65534, runAsGroup: 65534 },
    containers: [{
      name: "exporter",
      image: NODE_EXPORTER,
      args: ["--path.procfs=/host/proc", "--path.sysfs=/host/sys", "--path.rootfs=/host/root"],
      volumeMounts: [
        { name: "proc", mountPath: "/host/proc", readOnly: true },
        { name: "sys", mountPath: "/host/sys", readOnly: true },
        {
          name: "root",
          mountPath: "/host/root",
          readOnly: true,
          mountPropagation: "HostToContainer",
        },
      ],
    }],
    volumes: Object.entries({ proc: "/proc", sys: "/sys", root: "/" })
      .map(([name, path]) => ({ name, hostPath: { path } })),
  },
};

containerTest("a cluster accepts the add-ons' manifests", async () => {
  const { path } = all.use(await tempDir());
  const file = {
    op: "create",
    path: "/etc/kubernetes/manifests/from-file.yaml",
    permissions: 0o644,
    content: JSON.stringify(sleeper("from-file")),
  };
  cluster = all.use(
    await ContainerCluster.create({
      workers: 1,
      // Otherwise the endpoint is a loopback address, which the virtual machine cannot reach.
      vip: true,
      built: [await toolsImage(path), ...await addonImages(path)],
      patch: [
        { op: "add", path: "/machine/files", value: [file] },
        { op: "add", path: "/machine/pods", value: [sleeper("from-field")] },
        {
          op: "add",
          path: "/machine/volumes",
          value: { user: { data: { volumeType: "directory" } } },
        },
      ],
    }),
  );
  const { kubectl } = cluster;
  const storage = join(await moduleSources(LOCAL_PATH), "deploy/local-path-storage.yaml");
  await kubectl.print(["apply", "-f", storage]);
  const label = "pod-security.kubernetes.io/enforce=privileged";
  await kubectl.print(["label", "namespace", "local-path-storage", label]);
  await kubectl.print(["apply", "-k", join(await moduleSources(METRICS_SERVER), "manifests/base")]);
  await kubectl.apply(...WRITER, EXPORTER, ...ADDONS.map(requirementsPod));
}, { ...LONG, startsMachine: true });

for (const addon of ADDONS) {
  containerTest(`a pod runs the ${addon} setup steps that work in a container`, async () => {
    let output = "";
    await untilWorks(["kube-system", addon], async () => {
      output = await cluster.talosctl(WORKER, "read", resultPath(addon));
    });
    assertStepsPassed(output);
  }, LONG);
}

// A container has no disks, so the volume is a directory.
containerTest("a pod writes to a user volume without kubelet extraMounts", async () => {
  const path = "/var/mnt/data";
  const steps = [`echo written > /host${path}/note`];
  await cluster.kubectl.apply(hostPod("user-volume", steps, { [path]: "Directory" }));
  await untilWorks(["kube-system", "user-volume"], async () => {
    assert.equal(await cluster.talosctl(WORKER, "read", `${path}/note`), "written\n");
  });
}, LONG);

containerTest("static pods run on both node types, and stop when they are removed", async () => {
  const until = (expected: readonly string[]) =>
    untilWorks(["kube-system", `from-field-${WORKER}`], async () => {
      const running = ["-n", "kube-system", "--field-selector=status.phase=Running", "-o", "name"];
      const names = await cluster.kubectl.print(["get", "pods", ...running]);
      assert.deepEqual(names.match(/from-.*/g), expected);
    });
  const of = (...nodes: string[]) =>
    ["field", "file"].flatMap((kind) => nodes.map((node) => `from-${kind}-${node}`));
  await until(of(MASTER, WORKER));
  const patch = ["pods", "files"].map((field) => ({ op: "remove", path: `/machine/${field}` }));
  await cluster.talosctl(MASTER, "patch", "mc", "--patch", JSON.stringify(patch));
  await until(of(WORKER));
}, LONG);

containerTest("node-exporter reports the system, the memory and /var of its node", async () => {
  const path = "/api/v1/namespaces/kube-system/pods/node-exporter:9100/proxy/metrics";
  await untilWorks(["kube-system", "node-exporter"], async () => {
    const text = await cluster.kubectl.print(["get", "--raw", path]);
    const lines = text.match(/^node_(os_info|memory_MemTotal|filesystem_size).*/gm)?.join("\n");
    assert.match(lines ?? "", /^node_os_info\{.*id="talos"/m);
    assert.match(lines ?? "", /^node_memory_MemTotal_bytes [1-9]/m);
    assert.match(lines ?? "", /^node_filesystem_size_bytes\{.*mountpoint="\/var"\} [1-9]/m);
  });
}, LONG);

containerTest("a volume of local-path-provisioner survives a reboot by /sbin/reboot", async () => {
  const untilStarts = (count: number) =>
    untilWorks(["local-path-storage", "deployment/local-path-provisioner"], async () => {
      const log = await cluster.kubectl.print(["logs", "deployment/writer"]);
      assert.equal(log, "start\n".repeat(count));
    });
  await untilStarts(1);
  // The file keeps the pod from rebooting the node again.
  const once =
    `test -e /results/rebooted || { touch /results/rebooted; nsenter -t 1 -m /sbin/reboot; }`;
  await cluster.kubectl.apply(hostPod("reboot", [once]));
  await eventually(async () => assert.equal(await cluster.boots(WORKER), 2), LIMIT_MS);
  assert.match(await cluster.console(WORKER), /reboot sequence: done/);
  await untilStarts(2);
}, LONG);

// Containers report no use of memory on a host whose cgroup v2 lacks that controller.
containerTest("metrics-server verifies a machine's kubelet, and kubectl top lists it", async () => {
  const { path } = all.use(await tempDir());
  all.use(await joinMachine(cluster, path));
  await untilWorks(["kube-system", "deployment/metrics-server"], async () => {
    const table = await cluster.kubectl.print(["top", "nodes"]);
    assert.match(table, new RegExp(`^${MACHINE.name} +[1-9]\\d*m +\\d+% +[1-9]\\d*Mi`, "m"));
  }, BOOT_MS / 2);
}, { ...LONG, unless: LONG.unless ?? await diskSkipReason() });
