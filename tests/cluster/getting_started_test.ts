/**
 * The `talosctl` of Talos 1.12 creates and uses a cluster of containers. Each test continues with
 * the cluster of the previous one. getting_started_machine_test.ts adds installation and upgrade.
 */
// @size long
import assert from "node:assert/strict";
import { say } from "../support/served_images.ts";
import { installClient, PROGRAM } from "../api/talos_client.ts";
import { containerTest } from "./containers.ts";
import { CONTROL_PLANE, GettingStarted, KUBERNETES } from "./getting_started.ts";

const WORKER = "10.0.2.16";
const NEEDS = { size: "long", unless: await installClient() } as const;

let guide: GettingStarted;

Deno.test.afterAll(async () => await guide?.[Symbol.asyncDispose]());

function step(title: string, work: () => Promise<void>): void {
  containerTest(`talosctl 1.12: ${title}`, () => guide.step(work), NEEDS);
}

containerTest("talosctl 1.12: get disks, gen config, apply-config, bootstrap, health", async () => {
  guide = await GettingStarted.prepare({ worker: WORKER, isContainer: true, limitMs: 240_000 });
  await guide.step(async () => {
    await guide.generate(/^/);
    await guide.configure();
    await guide.health();
  });
}, { ...NEEDS, startsMachine: true });

step("commands that read show the values of the cluster", async () => {
  const name = (await guide.talosctl(`read /proc/sys/kernel/hostname -n ${CONTROL_PLANE}`)).trim();
  const version = RegExp.escape(KUBERNETES);
  const failures: string[] = [];
  for (
    const [command, expected] of [
      ["version", "v1\\.12\\.99\\+v.*RBAC"],
      ["services", "etcd +Running +OK.*kubelet +Running +OK"],
      ["service etcd", "HEALTH +OK"],
      ["containers", "system +etcd"],
      ["containers -k", `kube-apiserver:v${version} +\\d+ +CONTAINER_RUNNING`],
      ["stats -k", "kube-apiserver\\S* +[1-9]"],
      ["logs etcd", "ready to serve client requests"],
      ["memory", `${CONTROL_PLANE} +[1-9]\\d+ +[1-9]`],
      ["mounts", " /var\\n"],
      ["processes", "kube-apiserver"],
      ["list --long /var/lib", " 60 +60 .* etcd\\n"],
      ["usage /var/lib/etcd", " [1-9]\\d{6,} "],
      ["inspect dependencies", "digraph"],
      ["netstat --listening --programs", ":2379 [^\\n]*etcd"],
      ["image list", `kube-scheduler:v${version}`],
      ["etcd members", `${name} +https://${CONTROL_PLANE}:2380 +https://${CONTROL_PLANE}:2379`],
      ["etcd status", "3\\.6\\.\\d+ +3\\.6\\.0"],
      ["etcd alarm list", "^$"],
      ["get members", `(?=.*${name} +controlplane [^\\n]*${CONTROL_PLANE}).*worker [^\\n]*\\.16`],
      ["get machinestatus", "running +true"],
      ["get machinetype", "controlplane"],
      ["get machineconfig v1alpha1 -o yaml", "clusterName: orchard.*kind: HostnameConfig"],
      ["get nodename", ` ${name}\\n`],
      ["get hostname", ` ${name}\\b`],
      ["get kubeletspec", `kubelet:v${version}`],
      ["get services", "kubelet +\\d+ +true +true"],
      ["get staticpodstatus", `kube-apiserver-${name} +\\d+ +True`],
      ["get manifests", "flannel"],
      ["get addresses", `eth0/${CONTROL_PLANE}/24`],
      ["get routes", "10\\.0\\.2\\.2 +eth0"],
      ["get links", "eth0"],
      ["get resolvers", "10\\.0\\.2\\.3"],
      ["get timestatus", "true"],
      ["get volumestatus", "^NODE"],
      ["get diagnostics", "^NODE[^\\n]*\\n$"],
      ["get extensions", "qemu-guest-agent"],
      ["get rd", "members\\.cluster\\.talos\\.dev"],
    ] as const
  ) {
    await guide.talosctl(`${command} -n ${CONTROL_PLANE}`, new RegExp(expected, "s"))
      .catch((error) => failures.push(error.message.slice(0, 2_000)));
  }
  assert.equal(failures.join("\n"), "");
});

step("dashboard shows the summary of the node", async () => {
  const line = `stty cols 200 rows 60; timeout --foreground 8 ${PROGRAM} dashboard -n $0`;
  const script = `sleep 10 | script --quiet --command "${line}" /dev/null`;
  const { stdout } = await guide.run(["sh", "-c", script, CONTROL_PLANE]);
  const values = ["orchard", "controlplane", "Running", "Healthy", KUBERNETES, "10.0.2.15/24"];
  assert.deepEqual(values.filter((value) => !stdout.includes(value)), [], stdout.slice(-8_000));
});

step("upgrade-k8s --dry-run ends with success", async () => {
  const command = `upgrade-k8s --dry-run --to ${KUBERNETES} -n ${CONTROL_PLANE}`;
  say(await guide.talosctl(command, /updating kubelet.*updating manifests/s));
});

step("patch, reboot and etcd snapshot", async () => {
  await guide.patchAndReboot(CONTROL_PLANE);
  await guide.patchAndReboot(WORKER);
  await guide.snapshot();
});

step("reset", async () => {
  await guide.resetWorker();
  await guide.eventually(async () => assert.equal(await guide.cluster.isOn(WORKER), false));
  const command = `reset --graceful=false --reboot -n ${CONTROL_PLANE}`;
  await guide.talosctl(command, /post check passed/);
});

// The provider is not available as a package. It uses the library of this client.
step("the calls of the Terraform provider, in their order", async () => {
  const { cluster } = guide;
  const files: Record<string, string> = {
    [CONTROL_PLANE]: "controlplane.yaml",
    [WORKER]: "worker.yaml",
  };
  // The client has no command for `Disks`, by which the provider recognizes maintenance mode.
  const disks = (node: string) =>
    cluster.user.print(["disks", "--insecure", "--nodes", cluster.node(node).address]);
  const apply = (node: string, flags: string, expected?: RegExp) =>
    guide.talosctl(`apply-config -n ${node} -f ${guide.path(files[node]!)} ${flags}`, expected);
  await cluster.start(WORKER);
  // talos_machine_configuration_apply
  for (const node of Object.keys(files)) {
    await guide.eventually(() => disks(node));
    await apply(node, "--insecure --mode auto");
  }
  // talos_machine_bootstrap and talos_cluster_kubeconfig retry until their time limit.
  await guide.eventually(() => guide.talosctl(`bootstrap -n ${CONTROL_PLANE}`));
  await assert.rejects(guide.talosctl(`bootstrap -n ${CONTROL_PLANE}`), /AlreadyExists/);
  await guide.talosctl(`kubeconfig --force ${guide.path("kubeconfig")} -n ${CONTROL_PLANE}`);
  // talos_cluster_health
  const nodes = `--control-plane-nodes ${CONTROL_PLANE} --worker-nodes ${WORKER}`;
  await guide.talosctl(`health --server=false ${nodes}`, /schedulable: OK/);
  // A change: the plan, and then the apply.
  await assert.rejects(disks(WORKER));
  const text = await Deno.readTextFile(guide.path("worker.yaml"));
  await Deno.writeTextFile(guide.path("worker.yaml"), text.replace("debug: false", "debug: true"));
  await apply(WORKER, "--mode auto --dry-run", /debug/);
  await guide.talosctl(`get mc v1alpha1 -o yaml -n ${WORKER}`, /debug: false/);
  await apply(WORKER, "--mode auto", /without a reboot/);
  await guide.talosctl(`get mc v1alpha1 -o yaml -n ${WORKER}`, /debug: true/);
  // on_destroy with `reset` and `reboot`
  const labels = "--system-labels-to-wipe STATE,EPHEMERAL";
  await guide.talosctl(`reset --reboot ${labels} -n ${WORKER} -e ${WORKER}`, /post check passed/);
  await disks(WORKER);
});
