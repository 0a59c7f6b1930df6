// @size ci
import assert from "node:assert/strict";
import { join } from "node:path";
import { isRunning } from "$lib/process/mod.ts";
import { lacksProgram } from "$ffi/testing.ts";
import { denoHost } from "../host.ts";
import { planNodes } from "./plan.ts";
import { DEFAULT_NETWORK, planNetwork } from "./network.ts";
import { launchHostProcess, launchQemu, launchUplink } from "./launch.ts";
import { NODE_FILES } from "./qemu.ts";
import { findState, type NodeState, StateRecord } from "./state.ts";
import { startMachines, suspendCluster } from "./suspend.ts";
import { monitorCommand } from "./saved_machine.ts";
import { destroyCluster } from "./destroy.ts";
import { SOCKETS, SWITCH } from "./switch.ts";

const NETWORK = planNetwork(DEFAULT_NETWORK);

/** A boot sector that counts in memory: `1: incl 0x500; xor %cx, %cx; 2: loop 2b; jmp 1b`. */
const COUNTER = [0x66, 0xff, 0x06, 0x00, 0x05, 0x31, 0xc9, 0xe2, 0xfe, 0xeb, 0xf5];

function bootSector(code: readonly number[]): Uint8Array {
  const disk = new Uint8Array(1 << 20);
  disk.set(code);
  disk.set([0x55, 0xaa], 510);
  return disk;
}

const ignore = lacksProgram("qemu-system-x86_64", "qemu-img", "zstd") !== undefined;

/** A cluster of real QEMU machines that run the counter. */
class CountingCluster implements AsyncDisposable {
  readonly lines: string[] = [];
  readonly nodes;
  readonly host;
  readonly directory;

  private constructor(readonly home: string, workers: number) {
    const main = new URL("../main.ts", import.meta.url).href;
    this.host = {
      ...denoHost({ HOME: home }, { out: () => {}, err: () => {} }),
      self: [Deno.execPath(), "run", "-A", "--no-check", main],
    };
    this.directory = join(home, "clusters", "c");
    const sizes = { cpus: 1, memoryMib: 16, diskMib: 1, masters: 1, workers, initNode: false };
    this.nodes = planNodes({ name: "c", ...sizes }, NETWORK, (index) => `127.0.0.${78 + index}`);
  }

  get node(): NodeState {
    return this.nodes[0]!;
  }

  static async create(workers = 0): Promise<CountingCluster> {
    const home = await Deno.makeTempDir({ prefix: "suspend-test-" });
    const cluster = new CountingCluster(home, workers);
    const { directory, host, nodes } = cluster;
    const record = await StateRecord.begin(host, directory, {
      provisioner: "qemu",
      name: "c",
      nodes,
      processes: [],
      network: { name: "c", cidr: "10.0.2.0/24", gateway: "10.0.2.2", mtu: 1500 },
    });
    const network = join(directory, SWITCH);
    if (workers > 0) {
      await Deno.mkdir(network);
      const order = { files: {}, pidFile: join(network, NODE_FILES.pid), balanced: [], network };
      await record.started((await launchHostProcess(host, directory, order)).process);
      const uplink = { directory: network, network: NETWORK, nodes };
      await record.started(await launchUplink("amd64", uplink));
    }
    const image = join(home, "counter.raw");
    await Deno.writeFile(image, bootSector(COUNTER));
    for (const node of nodes) {
      await Deno.mkdir(join(directory, node.name));
      const process = await launchQemu({
        node,
        arch: "amd64",
        accelerator: "tcg",
        directory: join(directory, node.name),
        boot: { kind: "disk", image },
        stateDisk: true,
        userDisks: [],
        network: NETWORK,
        ...workers > 0 ? { switchDirectory: network } : {},
      });
      await record.started(process);
    }
    return cluster;
  }

  async writeDisk({ name }: NodeState, code: readonly number[]): Promise<void> {
    await Deno.writeFile(join(this.directory, name, NODE_FILES.disk), bootSector(code));
  }

  async record(): Promise<StateRecord> {
    const state = await findState(this.directory);
    return new StateRecord(this.host, this.directory, state!);
  }

  async start(): Promise<void> {
    await startMachines(await this.record(), { say: (line) => this.lines.push(line) });
  }

  async suspend(): Promise<void> {
    const { state } = await this.record();
    assert.deepEqual(await suspendCluster(this.host, this.directory, state), this.nodes);
    for (const process of state.processes) assert.equal(await isRunning(process), false);
  }

  /** Returns a machine's counter as soon as it exceeds `least`. */
  async count(least = 0, { name } = this.node): Promise<number> {
    const monitor = join(this.directory, name, NODE_FILES.monitor);
    const line = { "command-line": "xp /1wd 0x500" };
    const deadline = performance.now() + 60_000;
    for (;;) {
      const text = await monitorCommand(monitor, "human-monitor-command", line).catch(() => "");
      const count = Number(String(text).split(":")[1]);
      if (count > least) return count;
      assert.ok(performance.now() < deadline, `the machine does not count: ${text}`);
      await new Promise((resolve) => setTimeout(resolve, 20));
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await destroyCluster(this.directory, () => {});
    await Deno.remove(this.home, { recursive: true });
  }
}

Deno.test({
  name: "startMachines() resumes machines that suspendCluster() has saved",
  ignore,
  async fn() {
    await using cluster = await CountingCluster.create();
    const before = await cluster.count();
    await cluster.suspend();
    // The program is no longer on the disk, so only the saved memory can continue to count.
    await cluster.writeDisk(cluster.node, []);
    await cluster.start();
    await cluster.count(before);
    assert.deepEqual(cluster.lines, []);
    // The saved memory no longer matches the disk.
    const { state } = await cluster.record();
    assert.equal(state.suspended, undefined);
    await assert.rejects(Deno.stat(join(cluster.directory, cluster.node.name, "suspended")));
  },
});

Deno.test({
  name: "startMachines() resumes several machines and their network",
  ignore,
  async fn() {
    await using cluster = await CountingCluster.create(1);
    const [first, second] = cluster.nodes;
    const before = [await cluster.count(0, first), await cluster.count(0, second)];
    await cluster.suspend();
    for (const node of cluster.nodes) await cluster.writeDisk(node, []);
    // A crashed host leaves the socket file behind.
    await Deno.writeTextFile(join(cluster.directory, SWITCH, SOCKETS.machines), "");
    await cluster.start();
    await cluster.count(before[0], first);
    await cluster.count(before[1], second);
    const { state } = await cluster.record();
    const roles = state.processes.map(({ role }) => role);
    assert.deepEqual(roles.toSorted(), ["config-server", "qemu", "qemu", "switch"]);
    assert.deepEqual(cluster.lines, []);
  },
});

Deno.test({
  name: "startMachines() boots a machine whose memory QEMU rejects",
  ignore,
  async fn() {
    await using cluster = await CountingCluster.create();
    await cluster.suspend();
    const memory = join(cluster.directory, cluster.node.name, "suspended", "memory.zst");
    await Deno.writeTextFile(memory, "damaged");
    await cluster.start();
    await cluster.count();
    assert.match(cluster.lines.join(), /^Cannot resume c-master-1 \(.*\); booting it instead/);
  },
});

Deno.test({
  name: "startMachines() resumes a machine that was left paused",
  ignore,
  async fn() {
    await using cluster = await CountingCluster.create();
    await cluster.count();
    const monitor = join(cluster.directory, cluster.node.name, NODE_FILES.monitor);
    await monitorCommand(monitor, "stop");
    const paused = await cluster.count();
    await cluster.start();
    await cluster.count(paused);
    assert.equal((await cluster.record()).state.processes.length, 1);
  },
});
