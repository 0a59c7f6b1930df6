/**
 * Tests two containers without Kubernetes: what a node can and cannot do, and what remains on the
 * host. Each test continues with the cluster of the previous one.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { isRunning, startedAt } from "$lib/process/mod.ts";
import { findGroup } from "../../cmd/talosctl/cluster/containers/cgroup.ts";
import { run } from "../../cmd/talosctl/cluster/containers/host_tools.ts";
import { linkOf } from "../../cmd/talosctl/cluster/containers/node_spec.ts";
import { NODE_IDS } from "../../cmd/talosctl/cluster/containers/root_filesystem.ts";
import { canListen } from "../../cmd/talosctl/cluster/network.ts";
import { DIST } from "../../mkimage/paths.ts";
import { Talosctl } from "../support/talosctl.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const MASTER = "10.0.2.15";
const WORKER = "10.0.2.16";
const BARE = { kubernetes: false };

let cluster: ContainerCluster;
/** Two servers on the loopback address of the host. The configuration names only the first. */
let servers: Deno.HttpServer<Deno.NetAddr>[] = [];
const interfacesBefore = await names("/sys/class/net").catch(() => []);

Deno.test.afterAll(async () => {
  await cluster?.[Symbol.asyncDispose]();
  for (const server of servers) await server.shutdown();
});

async function names(directory: string): Promise<string[]> {
  return (await Array.fromAsync(Deno.readDir(directory), ({ name }) => name)).toSorted();
}

/** Runs TypeScript as root of the control plane and returns its output. */
async function runAsRoot(source: string, ...args: string[]): Promise<string> {
  await Deno.writeTextFile(join(cluster.path(MASTER, "var"), "program.ts"), source);
  const { code, stdout, stderr } = await cluster.onNode(MASTER, [
    await cluster.denoOn(MASTER),
    ...["run", "-A", "--no-config", "--no-code-cache"],
    "/var/program.ts",
    ...args,
  ]);
  assert.equal(code, 0, stderr);
  return stdout;
}

containerTest("cluster create starts containers whose API answers", async () => {
  const options = { hostname: "127.0.0.1", port: 0, onListen() {} };
  servers = [0, 1].map(() => Deno.serve(options, () => new Response("from the host")));
  const flags = ["--registry-mirror", `example.org=http://10.0.2.2:${servers[0]!.addr.port}`];
  cluster = await ContainerCluster.create({ ...BARE, workers: 1, flags });
  assert.match(await cluster.user.print(["-n", WORKER, "interfaces"]), /eth0 .* 10\.0\.2\.16\/24/);
  const shown = await cluster.user.print(["cluster", "show", "--name", "test"]);
  assert.match(shown, /^PROVISIONER +container$/m);
}, { ...BARE, startsMachine: true });

containerTest("root of a node cannot change the host", async () => {
  const disks = await names("/sys/class/block");
  const numbers = await Promise.all(
    disks.map((disk) => Deno.readTextFile(`/sys/class/block/${disk}/dev`)),
  );
  // The watchdog, physical memory, and each disk of the host.
  const devices = ["c 10:130", "c 1:1", ...numbers.map((number) => `b ${number.trim()}`)];
  const source = await Deno.readTextFile(new URL("_attempts.ts", import.meta.url));
  const report = JSON.parse(
    await runAsRoot(source, ...devices.flatMap((text) => text.split(/[ :]/))),
  );
  const { "mount efivarfs": firmware, "kernel module": module, ...others } = report.outcomes;
  const { "file in root": written, ...outcomes } = others;
  assert.match(written, /Read-only file system/);
  // The kernel of the host may have neither: ENODEV and ENOSYS.
  assert.match(firmware, /^(denied|errno 19)$/);
  assert.match(module, /^(denied|errno 38)$/);
  const denied = [
    ...["kernel/panic", "kernel/core_pattern", "vm/overcommit_memory", "fs/file-max"]
      .map((name) => `sysctl ${name}`),
    ...["clock", "mount devtmpfs", "writable root"],
    ...devices.map((device) => `device ${device}`),
    ...disks.map((disk) => `sysfs ${disk}`),
  ];
  assert.deepEqual(outcomes, {
    ...Object.fromEntries(denied.map((name) => [name, "denied"])),
    // These belong to the node, and show that the program has all capabilities.
    "sysctl net/ipv4/ip_forward": "done",
    "mount tmpfs": "done",
    "writable mount": "done",
  });
  assert.deepEqual(
    report.devices.filter((name: string) => name !== "core").join(" "),
    "fd full mqueue null ptmx pts random shm stderr stdin stdout tty urandom zero",
  );
  // Tunnel drivers of the host add a device to each network namespace.
  const tunnels = /^(gre|gretap|erspan|ip6gre|ip6tnl|ip6?_vti|sit|tunl)0$/;
  assert.deepEqual(report.interfaces.filter((name: string) => !tunnels.test(name)), ["eth0", "lo"]);
  assert.deepEqual(await names("/sys/class/net"), interfacesBefore);
  assert.equal((await Deno.stat(join(cluster.path(MASTER, "var"), "lib"))).uid, NODE_IDS.first);
}, BARE);

containerTest(
  "a node reaches only those ports of the host that its configuration names",
  async () => {
    const source = `for (const port of Deno.args) {
    console.log(await fetch("http://10.0.2.2:" + port).then((r) => r.text(), () => "refused"));
  }`;
    const output = await runAsRoot(source, ...servers.map(({ addr }) => String(addr.port)));
    assert.equal(output, "from the host\nrefused\n");
  },
  BARE,
);

containerTest("a node keeps what its dry run accepts, and lists a sysctl of the host", async () => {
  const patch = (machine: object, ...flags: string[]) =>
    cluster.talosctl(WORKER, "patch", "machineconfig", "-p", JSON.stringify({ machine }), ...flags);
  const overwrite = (path: string) => [{ op: "overwrite", path, content: "[ a ]\n" }];
  await assert.rejects(
    patch(
      { files: overwrite("/etc/none"), sysctls: { "net.core.somaxconn": "many" } },
      "--dry-run",
    ),
    /would be rolled back.*expected a number.*the file does not exist/s,
  );
  const sysctls = { "fs.inotify.max_user_watches": "524288", "net.core.rmem_max": "7500000" };
  await patch({ files: overwrite("/etc/nfsmount.conf"), sysctls });
  assert.equal(await cluster.talosctl(WORKER, "read", "/etc/nfsmount.conf"), "[ a ]\n");
  assert.match(await cluster.talosctl(WORKER, "get", "invalidsettings"), /max_user_watches/);
  await patch({ files: { $patch: "delete" }, sysctls: { $patch: "delete" } });
}, BARE);

containerTest("commands that need a machine say so", async () => {
  const disk = '[{"op":"add","path":"/machine/disks","value":[{"device":"/dev/sdb"}]}]';
  for (
    const [args, reason] of [
      [
        ["upgrade", "--wait=false", "--image", "example.org/installer:v1"],
        "Cannot upgrade: this node is a container and has no disks",
      ],
      [["rollback", "--wait=false"], "Cannot roll back: this node is a container and has no disks"],
      [["dmesg"], "this node is a container and shares its host's kernel"],
      [["time"], "Cannot reach timed: .* does not run in containers"],
      [
        ["patch", "machineconfig", "-p", disk],
        "Cannot use machine.disks: this node is a container and has no disks",
      ],
    ] as const
  ) {
    await assert.rejects(cluster.talosctl(MASTER, ...args), new RegExp(reason));
  }
  assert.match(await cluster.talosctl(MASTER, "stats"), / apid +[1-9]/);
  assert.match(await cluster.talosctl(MASTER, "disks"), /^NODE .*\n$/);
}, BARE);

containerTest("reboot and shutdown keep the data and the identity of a node", async () => {
  const id = await cluster.talosctl(WORKER, "read", "/etc/machine-id");
  assert.notEqual(id, await cluster.talosctl(MASTER, "read", "/etc/machine-id"));
  await Deno.writeTextFile(join(cluster.path(WORKER, "var"), "note"), "kept");
  await cluster.talosctl(WORKER, "reboot", "--wait=false");
  await eventually(async () => assert.equal(await cluster.boots(WORKER), 2));
  await eventually(() => cluster.talosctl(WORKER, "version"));
  await cluster.talosctl(WORKER, "shutdown", "--wait=false");
  await eventually(async () => assert.ok(!await cluster.isOn(WORKER)));
  await cluster.user.print(["cluster", "start", "--name", "test"]);
  await eventually(async () =>
    assert.equal(await cluster.talosctl(WORKER, "read", "/var/note"), "kept")
  );
  assert.equal(await cluster.talosctl(WORKER, "read", "/etc/machine-id"), id);
  assert.deepEqual([await cluster.boots(MASTER), await cluster.boots(WORKER)], [1, 3]);
}, BARE);

containerTest("a killed node leaves the network even if its namespace still exists", async () => {
  const [program = "", ...args] = await cluster.containers.runc("state", cluster.node(WORKER).name);
  const { pid } = JSON.parse(await run(program, ...args));
  const network = await cluster.containers.process();
  // Keeps the namespace alive, as a connection that the kernel is still closing does.
  using _namespace = await Deno.open(`/proc/${network!.pid}/root/proc/${pid}/ns/net`);
  const hasLink = async () => {
    const { stdout } = await cluster.inNetwork(["ip", "-brief", "link"]);
    return stdout.includes(linkOf(cluster.node(WORKER)));
  };
  assert.equal(await hasLink(), true);
  await cluster.kill(WORKER);
  const hasLinkWhileOff = await hasLink();
  await cluster.start(WORKER);
  await eventually(() => cluster.talosctl(WORKER, "version"));
  assert.equal(hasLinkWhileOff, false);
}, BARE);

containerTest("reset empties /var and STATE, and the node takes a new configuration", async () => {
  await cluster.talosctl(WORKER, "reset", "--wait=false", "--graceful=false");
  await eventually(async () => assert.ok(!await cluster.isOn(WORKER)));
  assert.deepEqual(await names(cluster.path(WORKER, "var")), []);
  assert.deepEqual(await names(cluster.path(WORKER, "state")), []);
  await cluster.start(WORKER);
  await cluster.configure(WORKER);
  await eventually(() => cluster.talosctl(WORKER, "version"));
}, BARE);

/** Returns the processes that are in the group of the cluster or have its path as an argument. */
async function processes(): Promise<{ pid: number; started: string }[]> {
  const { directory } = cluster.containers;
  const group = (await findGroup(directory))!.split("/").at(-1)!;
  const found = [];
  for (const name of (await names("/proc")).filter((name) => /^\d+$/.test(name))) {
    const read = (file: string) => Deno.readTextFile(`/proc/${name}/${file}`).catch(() => "");
    const isOurs = (await read("cgroup")).includes(group) ||
      (await read("cmdline")).includes(directory);
    const started = isOurs ? await startedAt(Number(name)) : undefined;
    if (started !== undefined) found.push({ pid: Number(name), started });
  }
  // Three for the network, and at least machined, apid, networkd and runc for each node.
  assert.ok(found.length >= 11, `${found.length} processes`);
  return found;
}

function assertEnded(all: Awaited<ReturnType<typeof processes>>): Promise<void> {
  return eventually(async () => {
    for (const process of all) assert.ok(!await isRunning(process), `${process.pid} still runs`);
  }, 60_000);
}

containerTest("cluster stop shuts the nodes down, and cluster start boots them", async () => {
  const before = await processes();
  await cluster.user.print(["cluster", "stop", "--name", "test"]);
  await assertEnded(before);
  assert.match(await cluster.console(MASTER), /shutdown sequence: done/);
  const { code, stderr } = await cluster.user.run(["cluster", "start", "--name", "test"]);
  assert.equal(code, 0, stderr);
  assert.match(stderr, /^Starting the cluster [^]*done after \S+\ncluster "test" is running\n$/);
  assert.doesNotMatch(stderr, /waiting for the API:/);
  await eventually(() => cluster.user.print(["-n", WORKER, "version"]));
}, BARE);

containerTest(
  "all nodes end if the process on the host is killed, and can start again",
  async () => {
    const before = await processes();
    const status = await Deno.readTextFile(
      `/proc/${(await cluster.containers.process())!.pid}/status`,
    );
    const parent = before.find(({ pid }) => status.includes(`\nPPid:\t${pid}\n`));
    Deno.kill(parent!.pid, "SIGKILL");
    await assertEnded(before);
    await cluster.user.print(["cluster", "start", "--name", "test"]);
    await eventually(() => cluster.user.print(["-n", WORKER, "version"]));
  },
  BARE,
);

containerTest(
  "cluster destroy leaves nothing, even without the record of the cluster",
  async () => {
    const { directory } = cluster.containers;
    const before = await processes();
    const group = await findGroup(directory);
    await Deno.writeTextFile(join(directory, "state.json"), "");
    await cluster.user.print(["cluster", "destroy", "--name", "test"]);
    await assertEnded(before);
    for (const path of [directory, group!]) {
      await assert.rejects(
        Deno.stat(path),
        Deno.errors.NotFound,
      );
    }
    assert.ok(!(await Deno.readTextFile("/proc/self/mountinfo")).includes(directory));
    assert.deepEqual(await names("/sys/class/net"), interfacesBefore);
    for (const { address } of cluster.nodes) assert.ok(canListen(address, 50000), address);
  },
  BARE,
);

containerTest("cluster create refuses a changed image, and leaves nothing", async () => {
  await using user = await Talosctl.make("");
  const create = ["cluster", "create", "--provisioner", "container", "--skip-kubernetes"];
  const files = ["manifest.json", "manifest.json.sig", "signing.pub", "rootfs.sqsh"];
  for (
    const [changed, reason] of [["rootfs.sqsh", /its SHA-256/], [
      "manifest.json",
      /its signature/,
    ]] as const
  ) {
    for (const name of files) await Deno.copyFile(join(DIST, name), join(user.home, name));
    await Deno.writeTextFile(join(user.home, changed), " ", { append: true });
    await assert.rejects(
      user.print([...create, "--initrd-path", join(user.home, "initrd")]),
      reason,
    );
    assert.deepEqual(await names(join(user.home, ".talos", "clusters")), []);
  }
}, BARE);
