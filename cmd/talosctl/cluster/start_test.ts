// @isolated It changes the environment.
import assert from "node:assert/strict";
import { createServer } from "node:net";
import { join } from "node:path";
import type { ServiceImpl } from "@connectrpc/connect";
import { shortenSleeps } from "$lib/clock/testing.ts";
import type { ServiceRouter } from "$lib/grpc/mod.ts";
import { HealthyCluster } from "$lib/health/testing.ts";
import { endProcess, isRunning } from "$lib/process/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { denoHost } from "../host.ts";
import { testCreateOptions, TestNode, testPki, testTalosconfig } from "../testing/cluster.ts";
import {
  fakeKubeHandler,
  fakeMachineService,
  noProblems,
  TestKube,
} from "../testing/kubernetes.ts";
import { createCluster } from "./create.ts";
import { planMachine, plannedMachine } from "./launch.ts";
import { DEFAULT_NETWORK, planNetwork } from "./network.ts";
import { planNodes } from "./plan.ts";
import { getProcessRef } from "./process.ts";
import { NODE_FILES } from "./qemu.ts";
import {
  type ClusterState,
  findState,
  lockCluster,
  saveState,
  StateRecord,
  stateRoot,
} from "./state.ts";
import { startCluster, startMachines } from "./suspend.ts";

shortenSleeps(20);

/** No other test listens on this address. */
const ADDRESS = "127.0.0.75";

/** Starts a monitor of QEMU that accepts every command. */
async function fakeMonitor(path: string): Promise<AsyncDisposable> {
  const server = createServer((socket) => {
    socket.on("error", () => {});
    socket.on("data", () => socket.write('{"return":{}}\n'));
    socket.write('{"QMP":{}}\n');
  });
  await new Promise<void>((resolve) => server.listen(path, resolve));
  return {
    [Symbol.asyncDispose]: () => new Promise<void>((resolve) => server.close(() => resolve())),
  };
}

Deno.test({
  name: "startCluster() finishes an interrupted create: it bootstraps and merges the kubeconfig",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const home = await Deno.makeTempDir({ prefix: "start-test-" });
    const directory = join(home, "c");
    const folder = join(directory, "c-master-1");
    const kubeconfig = join(home, "kubeconfig");
    const talosconfig = join(home, "talosconfig");
    const machine = new Deno.Command("sleep", { args: ["600"] }).spawn();
    try {
      const cluster = new HealthyCluster();
      cluster.nodes.pop();
      await using kube = await TestKube.start(fakeKubeHandler(cluster));
      let bootstraps = 0;
      const service: Partial<ServiceImpl<typeof MachineService>> = {
        ...fakeMachineService(cluster, kube.kubeconfig),
        bootstrap: () => {
          bootstraps++;
          return { messages: [{}] };
        },
      };
      const routes = (router: ServiceRouter) => {
        router.service(MachineService, service);
        router.service(InspectService, noProblems);
      };
      const pki = await testPki();
      await using _node = await TestNode.start(pki, routes, ADDRESS, APID_PORT);

      await Deno.mkdir(folder, { recursive: true });
      await Deno.writeTextFile(join(folder, NODE_FILES.pid), `${machine.pid}\n`);
      await Deno.writeTextFile(join(folder, NODE_FILES.console), "");
      await using _monitor = await fakeMonitor(join(folder, NODE_FILES.monitor));
      await Deno.writeTextFile(talosconfig, testTalosconfig(pki, { endpoints: [ADDRESS] }));
      const state: ClusterState = {
        provisioner: "qemu",
        name: "c",
        network: { name: "c", cidr: "10.0.2.0/24", gateway: "10.0.2.2", mtu: 1500 },
        nodes: [{
          name: "c-master-1",
          type: "controlplane",
          address: ADDRESS,
          ip: "10.0.0.1",
          uuid: "",
          cpus: 1,
          memoryBytes: 0,
          diskBytes: 0,
        }],
        processes: [await getProcessRef("qemu", machine.pid)],
        hasKubernetes: true,
        talosconfig: { path: talosconfig, context: "test" },
        unfinished: { kubeconfig },
      };
      await saveState(directory, state);

      const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
      const signal = new AbortController().signal;
      const options = { wait: true, limitMs: undefined, signal, say: () => {} };
      await startCluster(host, directory, options);
      assert.equal(bootstraps, 1);
      const after = await findState(directory);
      assert.deepEqual(after?.kubeconfig, { path: kubeconfig, context: "admin@test" });
      assert.equal(after?.unfinished, undefined);
    } finally {
      machine.kill("SIGKILL");
      await machine.status;
      await Deno.remove(home, { recursive: true });
    }
  },
});

Deno.test({
  name:
    "startCluster() waits for Kubernetes only with hasKubernetes, even if no kubeconfig was merged",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const home = await Deno.makeTempDir({ prefix: "start-test-" });
    const machine = new Deno.Command("sleep", { args: ["600"] }).spawn();
    try {
      const cluster = new HealthyCluster();
      cluster.nodes.pop();
      await using kube = await TestKube.start(fakeKubeHandler(cluster));
      const routes = (router: ServiceRouter) => {
        router.service(MachineService, fakeMachineService(cluster, kube.kubeconfig));
        router.service(InspectService, noProblems);
      };
      const pki = await testPki();
      await using _node = await TestNode.start(pki, routes, ADDRESS, APID_PORT);
      const network = planNetwork(DEFAULT_NETWORK);
      const [node] = planNodes(testCreateOptions(home, "vmlinuz"), network, () => ADDRESS);
      const folder = join(home, node!.name);
      const talosconfig = join(home, "talosconfig");
      await Deno.mkdir(folder);
      await Deno.writeTextFile(join(folder, NODE_FILES.pid), `${machine.pid}\n`);
      await Deno.writeTextFile(join(folder, NODE_FILES.console), "");
      await using _monitor = await fakeMonitor(join(folder, NODE_FILES.monitor));
      await Deno.writeTextFile(talosconfig, testTalosconfig(pki, { endpoints: [ADDRESS] }));
      const processes = [await getProcessRef("qemu", machine.pid)];
      const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
      for (const hasKubernetes of [false, true]) {
        await saveState(home, {
          provisioner: "qemu",
          name: "c",
          nodes: [{ ...node!, ip: "10.0.0.1" }],
          processes,
          network: { name: "c", cidr: network.cidr, gateway: network.gateway, mtu: network.mtu },
          talosconfig: { path: talosconfig, context: "test" },
          hasKubernetes,
        });
        const lines: string[] = [];
        await startCluster(host, home, {
          wait: true,
          limitMs: undefined,
          signal: AbortSignal.timeout(60_000),
          say: (line) => lines.push(line),
        });
        assert.equal(lines.some((line) => line.includes("k8s nodes")), hasKubernetes);
      }
    } finally {
      machine.kill("SIGKILL");
      await machine.status;
      await Deno.remove(home, { recursive: true });
    }
  },
});

Deno.test({
  name: "startCluster() sends the configuration that an interrupted create did not send",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const home = await Deno.makeTempDir({ prefix: "start-test-" });
    const machine = new Deno.Command("sleep", { args: ["600"] }).spawn();
    try {
      const sent: string[] = [];
      const service: Partial<ServiceImpl<typeof MachineService>> = {
        applyConfiguration: ({ data }) => {
          sent.push(new TextDecoder().decode(data));
          return { messages: [{}] };
        },
      };
      const routes = (router: ServiceRouter) => void router.service(MachineService, service);
      const pki = await testPki();
      await using _node = await TestNode.start(pki, routes, ADDRESS, APID_PORT, "maintenance");
      const network = planNetwork(DEFAULT_NETWORK);
      const nodes = planNodes(testCreateOptions(home, "vmlinuz"), network, () => ADDRESS);
      const folder = join(home, nodes[0]!.name);
      await Deno.mkdir(folder);
      await Deno.writeTextFile(join(folder, NODE_FILES.pid), `${machine.pid}\n`);
      await Deno.writeTextFile(join(folder, NODE_FILES.console), "");
      await Deno.writeTextFile(join(folder, NODE_FILES.config), "version: v1alpha1");
      await using _monitor = await fakeMonitor(join(folder, NODE_FILES.monitor));
      await saveState(home, {
        provisioner: "qemu",
        name: "c",
        nodes,
        processes: [await getProcessRef("qemu", machine.pid)],
        network: { name: "c", cidr: network.cidr, gateway: network.gateway, mtu: network.mtu },
        unconfigured: [nodes[0]!.name],
      });
      const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
      const signal = AbortSignal.timeout(60_000);
      const options = { wait: false, limitMs: undefined, signal, say: () => {} };
      await startCluster(host, home, options);
      await startCluster(host, home, options);
      assert.deepEqual(sent, ["version: v1alpha1"]);
    } finally {
      machine.kill("SIGKILL");
      await machine.status;
      await Deno.remove(home, { recursive: true });
    }
  },
});

Deno.test("createCluster() refuses a cluster that another process is creating", async () => {
  const home = await Deno.makeTempDir({ prefix: "start-test-" });
  const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
  const options = testCreateOptions(home, "vmlinuz");
  const another = () =>
    assert.rejects(createCluster(host, options), /"c": another process is creating or changing it/);
  await lockCluster(host, options.directory, another, () => assert.fail("it is not locked"));
  await Deno.remove(home, { recursive: true });
});

Deno.test("createCluster() says what to do if the path is too long for the sockets of its switch", async () => {
  const home = await Deno.makeTempDir({ prefix: "start-test-" });
  const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
  const directory = join(home, "a".repeat(100), "c");
  const options = testCreateOptions(home, "vmlinuz", { directory, masters: 2 });
  await assert.rejects(createCluster(host, options), /is too long: choose .* --state \/var\/tmp/);
  await Deno.remove(home, { recursive: true });
});

Deno.test("StateRecord.command() selects the cluster unless it is the default one", async () => {
  const home = await Deno.makeTempDir({ prefix: "start-test-" });
  const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
  const commandOf = async (root: string, name: string) => {
    const network = { name, cidr: "", gateway: "", mtu: 1500 };
    const state: ClusterState = { provisioner: "qemu", name, nodes: [], processes: [], network };
    return (await StateRecord.begin(host, join(root, name), state)).command("destroy");
  };
  const root = stateRoot(host);
  assert.equal(await commandOf(root, "talos-default"), "talosctl cluster destroy");
  assert.equal(await commandOf(root, "a"), "talosctl cluster destroy --name a");
  const spaced = join(home, "my clusters");
  assert.equal(
    await commandOf(spaced, "talos-default"),
    `talosctl cluster destroy --state '${spaced}'`,
  );
  await Deno.remove(home, { recursive: true });
});

/** A fake QEMU that only starts a background process. */
const FAKE_QEMU = `#!/bin/sh
while [ "$1" != -pidfile ]; do shift; done
sleep 600 >/dev/null 2>&1 &
echo $! >"$2"
`;

Deno.test({
  name: "startMachines() starts a machine that an interrupted create did not start yet",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const home = await Deno.makeTempDir({ prefix: "start-test-" });
    const path = Deno.env.get("PATH") ?? "";
    await Deno.writeTextFile(join(home, "qemu-system-x86_64"), FAKE_QEMU, { mode: 0o755 });
    Deno.env.set("PATH", `${home}:${path}`);
    const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
    const network = planNetwork(DEFAULT_NETWORK);
    // No process listens on this address.
    const nodes = planNodes(testCreateOptions(home, "vmlinuz"), network, () => "127.0.0.76");
    const directory = join(home, nodes[0]!.name);
    const record = await StateRecord.begin(host, home, {
      provisioner: "qemu",
      name: "c",
      nodes,
      processes: [],
      network: { name: "c", cidr: network.cidr, gateway: network.gateway, mtu: network.mtu },
    });
    await planMachine({
      node: nodes[0]!,
      arch: "amd64",
      accelerator: "tcg",
      directory,
      boot: { kind: "kernel", kernel: "vmlinuz", initrd: "initramfs", cmdline: "" },
      stateDisk: true,
      userDisks: [],
      network,
    });
    try {
      await using _monitor = await fakeMonitor(join(directory, NODE_FILES.monitor));
      const [process] = await startMachines(record, { say: () => {} });
      assert.ok(process && await isRunning(process));
      assert.equal((await Deno.stat(join(directory, NODE_FILES.disk))).size, nodes[0]!.diskBytes);
      // The plan is removed, so that later starts keep the disks.
      assert.equal(await plannedMachine(directory), undefined);
    } finally {
      Deno.env.set("PATH", path);
      for (const process of record.state.processes) await endProcess(process);
      await Deno.remove(home, { recursive: true });
    }
  },
});

/** A fake QEMU that fails for lack of memory. */
const FAILING_QEMU = "#!/bin/sh\necho 'cannot set up guest memory' >&2\nexit 1\n";

Deno.test({
  name: "createCluster() keeps nothing of a cluster whose first machine does not start",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const home = await Deno.makeTempDir({ prefix: "start-test-" });
    const host = denoHost({ HOME: home }, { out: () => {}, err: () => {} });
    const kernel = join(home, "vmlinuz");
    await Deno.writeTextFile(kernel, "kernel");
    await Deno.writeTextFile(join(home, "qemu-system-x86_64"), FAILING_QEMU, { mode: 0o755 });
    const options = testCreateOptions(home, kernel);
    const path = Deno.env.get("PATH") ?? "";
    Deno.env.set("PATH", `${home}:${path}`);
    try {
      await assert.rejects(
        createCluster(host, options),
        /does not have enough free memory: lower --memory/,
      );
      await assert.rejects(Deno.stat(options.directory), Deno.errors.NotFound);
      // After an interrupt before the first machine, createCluster() starts no machine.
      const signal = AbortSignal.abort(new Error("interrupted"));
      await assert.rejects(createCluster(host, { ...options, signal }), /interrupted/);
      await assert.rejects(Deno.stat(options.directory), Deno.errors.NotFound);
    } finally {
      Deno.env.set("PATH", path);
      await Deno.remove(home, { recursive: true });
    }
  },
});
