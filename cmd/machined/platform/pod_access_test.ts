import assert from "node:assert/strict";
import { lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { CLOUDS, findCloud, type PlatformFacts } from "$lib/platform/mod.ts";
import { bytesOf, offerIo } from "$lib/platform/testing.ts";
import { currentProblems } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { settingsWorld } from "../settings/testing.ts";
import { metadataFilterSetting, userDataSetting } from "./pod_access.ts";

/** Echoes TCP and UDP on the ports of the arguments, and prints a line. */
const SERVER = `import socket, sys, threading
held = [socket.create_server(("::", int(port)), family=socket.AF_INET6, dualstack_ipv6=True)
  for port in sys.argv[1:]]
def echo(one):
  while True: one.sendto(*one.recvfrom(9))
for port in sys.argv[1:]:
  one = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
  one.bind(("::", int(port)))
  threading.Thread(target=echo, args=[one], daemon=True).start()
print(flush=True)
sys.stdin.read()`;
/** Prints those arguments of the form protocol,target,port[,source] that get an answer. */
const CLIENT = `import socket, sys
for text in sys.argv[1:]:
  protocol, target, port, *source = text.split(",")
  try:
    if protocol == "tcp": socket.create_connection((target, int(port)), 5, (*source, "")[:1] + (0,))
    else:
      one = socket.socket(type=socket.SOCK_DGRAM)
      one.settimeout(5)
      one.connect((target, int(port)))
      one.send(b"a")
      one.recv(1)
    print(text)
  except OSError: pass`;

/** A pod behind a bridge of its node, which masquerades it and has a Service, as with flannel. */
const SETUP = `set -e
ip -n $1 link add eth0 type veth peer eth0 netns $0
ip -n $1 link add veth0 type veth peer eth0 netns $2
ip -n $1 link add cni0 type bridge
ip -n $1 link set veth0 master cni0
add() { ns=$1 dev=$2; shift 2; ip -n $ns link set $dev up; for one; do
  case $one in *:*) flag=nodad;; *) flag=;; esac; ip -n $ns addr add $one dev $dev $flag
done; }
add $0 eth0 169.254.169.254/32 10.8.0.1/24 168.63.129.16/32 fd08::1/64 fd00:ec2::254/128
add $1 eth0 10.8.0.7/24 fd08::7/64
add $1 veth0
add $1 cni0 10.244.0.1/24 fd44::1/64
add $2 eth0 10.244.0.2/24 fd44::2/64
ip -n $0 route replace 10.8.0.0/24 dev eth0 src 169.254.169.254 metric 0
ip -n $0 route add fd44::/64 via fd08::7
for via in 10.8.0.1 fd08::1; do ip -n $1 route add default via $via; done
for via in 10.244.0.1 fd44::1; do ip -n $2 route add default via $via; done
ip netns exec $1 sysctl -q net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
ip netns exec $1 nft 'table ip proxy {
  chain in { type nat hook prerouting priority -100;
    ip daddr 10.96.0.9 dnat to 169.254.169.254; tcp dport 30080 dnat to 10.244.0.2:80; }
  chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }'`;

rootTest(
  "metadataFilterSetting() keeps only pods from the metadata, unless that is allowed",
  async () => {
    await using stack = new AsyncDisposableStack();
    const names = ["cloud", "node", "pod"].map((name) => `${name}-${crypto.randomUUID()}`);
    const [cloud, node, pod] = names as [string, string, string];
    for (const name of names) {
      await output("ip", ["netns", "add", name]);
      stack.defer(async () => void await output("ip", ["netns", "del", name]));
    }
    await output("sh", ["-c", SETUP, ...names]);
    const spawn = (name: string, command: readonly string[]) =>
      new Deno.Command("ip", {
        args: ["netns", "exec", name, ...command],
        ...{ stdin: "piped", stdout: "piped", stderr: "piped" } as const,
      }).spawn();
    for (const name of [cloud, pod]) {
      const server = spawn(name, ["python3", "-c", SERVER, "53", "80", "123", "8000"]);
      stack.defer(async () => void await Promise.all([server.stdin.close(), server.status]));
      await server.stderr.cancel();
      for await (const _ of server.stdout) break;
    }
    const file = await Deno.makeTempFile();
    stack.defer(() => Deno.remove(file));
    const world = stack.use(settingsWorld(metadataFilterSetting({
      cloud: { servers: CLOUDS.flatMap(({ servers }) => servers) },
      facts: new Latest<PlatformFacts>({
        network: {},
        servers: [{ address: "10.8.0.1", port: 8000 }],
      }),
      programs: { launch: async ({ path, args }) => spawn(node, [path, ...args]) },
      log() {},
      file,
    })));
    const reached = async (name: string, attempts: readonly string[]) =>
      (await output("ip", ["netns", "exec", name, "python3", "-c", CLIENT, ...attempts]))
        .match(/\S+/g) ?? [];
    const open = [
      ...["udp,169.254.169.254,53", "tcp,169.254.169.254,53", "udp,169.254.169.254,123"],
      "tcp,10.8.0.1,80",
    ];
    const secret = ["169.254.169.254,80", "168.63.129.16,80", "fd00:ec2::254,80", "10.8.0.1,8000"]
      .map((target) => `tcp,${target}`);
    const all = [...open, ...secret, "tcp,10.96.0.9,80"];

    await world.apply({});
    assert.deepEqual(await currentProblems(world.state), []);
    assert.deepEqual(await reached(pod, all), open);
    assert.deepEqual(await reached(node, secret), secret);
    const probe = ["tcp,10.8.0.7,30080,168.63.129.16"];
    assert.deepEqual(await reached(cloud, probe), probe);

    await world.apply({ features: { podMetadataAccess: true } });
    assert.deepEqual(await reached(pod, all), all);
  },
  lacksProgram("ip", "nft", "python3", "sysctl"),
);

Deno.test("userDataSetting() erases guestinfo only if it is saved, and not for pods", async () => {
  const guestinfo = { userdata: "secret" };
  const state: { config?: Uint8Array } = {};
  await using world = settingsWorld(userDataSetting({
    cloud: findCloud("vmware")!,
    io: () => offerIo({ guestinfo }),
    saved: { read: async () => state.config },
  }));
  world.settings.start();
  await world.apply({});
  assert.match((await currentProblems(world.state))[0]?.detail ?? "", /has not been saved/);
  state.config = bytesOf("saved");
  await world.apply({ features: { podMetadataAccess: true } });
  assert.equal(guestinfo.userdata, "secret");
  await world.apply({});
  assert.equal(guestinfo.userdata, " ");
});
