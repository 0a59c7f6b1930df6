/** What the pods and the node of a local virtual machine reach, on QEMU's own user-mode network. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { hostAliases, hostFilterSetting } from "../../cmd/machined/platform/pod_access.ts";
import { settingsWorld } from "../../cmd/machined/settings/testing.ts";
import { DEFAULT_NETWORK, planNetwork } from "../../cmd/talosctl/cluster/network.ts";
import { machineFile, qemuArguments, type QemuSpec } from "../../cmd/talosctl/cluster/qemu.ts";

const QEMU = "qemu-system-x86_64";
const SPEC: QemuSpec = {
  node: {
    name: "a",
    type: "controlplane",
    address: "127.0.0.2",
    ip: "10.0.2.15",
    uuid: "",
    cpus: 1,
    memoryBytes: 0,
    diskBytes: 0,
  },
  arch: "amd64",
  accelerator: "tcg",
  directory: "/",
  boot: { kind: "kernel", kernel: "", initrd: "", cmdline: "quiet" },
  stateDisk: false,
  userDisks: [],
  network: planNetwork(DEFAULT_NETWORK),
};

/** Listens on port 8000 of all addresses, with TCP and UDP, until its input ends. */
const SERVER = `import socket, sys, threading
tcp = socket.create_server(("::", 8000), family=socket.AF_INET6, dualstack_ipv6=True)
udp = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
udp.bind(("::", 8000))
def echo():
  while True: udp.sendto(*udp.recvfrom(9))
threading.Thread(target=echo, daemon=True).start()
print(flush=True)
sys.stdin.read()`;
/** Prints those arguments of the form protocol,address that get a response. */
const CLIENT = `import socket, sys
for text in sys.argv[1:]:
  protocol, address = text.split(",")
  family = socket.AF_INET6 if ":" in address else socket.AF_INET
  one = socket.socket(family, socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM)
  one.settimeout(5)
  try:
    one.connect((address, 8000))
    if protocol == "udp": one.send(b"a"); one.recv(1)
    print(text)
  except OSError: pass`;

/** Gives the node QEMU's interface, and a pod that it masquerades. 192.0.2.1 is the internet. */
const SETUP = `set -e
ip -n $0 addr add 192.0.2.1/32 dev lo
ip -n $0 link set eth0 netns $1
ip -n $1 link add cni0 type veth peer eth0 netns $2
add() { ip -n $1 link set $2 up; ip -n $1 addr add $3 dev $2; ip -n $1 addr add $4 dev $2 nodad; }
add $1 eth0 10.0.2.15/24 fec0::15/64
add $1 cni0 10.244.0.1/24 fd44::1/64
add $2 eth0 10.244.0.2/24 fd44::2/64
ip -n $1 route add default via 10.0.2.2
for via in 10.244.0.1 fd44::1; do ip -n $2 route add default via $via; done
ip netns exec $1 sysctl -q net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
ip netns exec $1 nft 'table inet pods {
  chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }'`;

function valueOf(flag: string): string {
  const args = qemuArguments(SPEC);
  return args.includes(flag) ? args[args.indexOf(flag) + 1]! : "";
}

rootTest("a local VM keeps its pods from the host's ports, but not from the internet", async () => {
  await using stack = new AsyncDisposableStack();
  const scratch = stack.use(await tempDir());
  const names = ["host", "node", "pod"].map((name) => `${name}-${crypto.randomUUID()}`);
  const [host, node, pod] = names as [string, string, string];
  for (const name of names) {
    await output("ip", ["netns", "add", name]);
    stack.defer(async () => void await output("ip", ["netns", "del", name]));
    await output("ip", ["-n", name, "link", "set", "lo", "up"]);
  }
  const spawn = (name: string, command: readonly string[]) =>
    new Deno.Command("ip", {
      args: ["netns", "exec", name, ...command],
      ...{ stdin: "piped", stdout: "piped", stderr: "piped" } as const,
    }).spawn();
  const server = spawn(host, ["python3", "-c", SERVER]);
  stack.defer(async () => void await Promise.all([server.stdin.close(), server.status]));
  await server.stderr.cancel();
  for await (const _ of server.stdout) break;

  const pidFile = join(scratch.path, "qemu.pid");
  await output("ip", [
    ...["netns", "exec", host, QEMU, "-M", "none", "-nodefaults", "-display", "none"],
    ...["-netdev", valueOf("-netdev"), "-netdev", "hubport,id=a,hubid=0,netdev=net"],
    ...["-netdev", "tap,id=tap,ifname=eth0,script=no,downscript=no"],
    ...["-netdev", "hubport,id=b,hubid=0,netdev=tap", "-pidfile", pidFile, "-daemonize"],
  ]);
  const pid = Number(await Deno.readTextFile(pidFile));
  stack.defer(() => Deno.kill(pid, "SIGKILL"));
  await output("sh", ["-c", SETUP, ...names]);

  const reached = async (name: string, attempts: readonly string[]) =>
    (await output("ip", ["netns", "exec", name, "python3", "-c", CLIENT, ...attempts]))
      .match(/\S+/g) ?? [];
  const internet = ["tcp,192.0.2.1", "udp,192.0.2.1"];
  const all = [...internet, "tcp,10.0.2.2", "udp,10.0.2.2", "tcp,fec0::2"];
  assert.deepEqual(await reached(pod, all), all);

  const sku = join(scratch.path, "product_sku");
  await Deno.writeTextFile(sku, `${valueOf("-smbios").replace("type=1,sku=", "")}\n`);
  await using world = settingsWorld(hostFilterSetting({
    aliases: hostAliases(KernelCmdline.parse(""), sku),
    programs: { launch: async ({ path, args }) => spawn(node, [path, ...args]) },
    log() {},
    file: join(scratch.path, "rules"),
  }));
  world.settings.start();
  await world.apply({});
  assert.deepEqual(await reached(pod, all), internet);
  assert.deepEqual(await reached(node, all), all);
}, lacksProgram("ip", "nft", "python3", "sysctl", QEMU));

Deno.test("hostAliases() reads the kernel arguments of a local VM without SMBIOS", () => {
  const [, cmdline = ""] = /append = "(.*)"/.exec(machineFile({ ...SPEC, arch: "arm64" })) ?? [];
  const aliases = (text: string) => hostAliases(KernelCmdline.parse(text), "/nonexistent");
  assert.deepEqual(aliases(cmdline), ["10.0.2.2", "10.0.2.3", "fec0::2", "fec0::3"]);
  assert.deepEqual(aliases("quiet talos.host_alias=nonsense"), []);
});
