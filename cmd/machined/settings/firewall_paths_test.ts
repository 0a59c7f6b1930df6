/** Tests the firewall by paths: from a neighbor and from pods, to and through two nodes. */
// @size ci
import assert from "node:assert/strict";
import { lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import type { NetworkSection } from "$lib/daemon/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { currentProblems } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { firewallSetting, loopbackSetting } from "./firewall.ts";
import { settingsWorld } from "./testing.ts";

const HOSTS = ["neighbor", "plane", "worker", "planePod", "pod", "private"];

/**
 * The control plane is 10.5.0.1 with pods in 10.244.1.0/24, and the worker is 10.5.0.2 with
 * 10.244.2.0/24. The rules for NAT are those of kube-proxy, portmap and flannel. Without a tunnel,
 * the nodes route the packets of pods over their link.
 */
const SETUP = `set -e
id=$1 tunnel=$2
on() { name=$1; shift; ip netns exec $name-$id "$@"; }
add() { name=$1; ip -n $name-$id -batch -; }
for name in ${HOSTS.join(" ")}; do
  ip netns add $name-$id
  on $name sh -c 'ip link set lo up; cd /proc/sys/net; echo 0 > ipv6/conf/default/accept_dad
    echo 0 | tee ipv4/conf/*/rp_filter ipv4/conf/*/send_redirects
    echo 0 0 > ipv4/ping_group_range
    echo 1 | tee ipv4/ip_forward ipv6/conf/all/forwarding'
done
add neighbor <<END
link add eth0 up type bridge
addr add 10.5.0.66/24 dev eth0
addr add 10.5.0.7/24 dev eth0
addr add fd05::66/64 dev eth0
route add default via 10.5.0.2
route add ::/0 via fd05::2
END
node() {
  n=$3 other=$((3 - $3))
  add neighbor <<END
link add $1 up master eth0 type veth peer eth0 netns $1-$id
END
  add $1 <<END
link set eth0 up
addr add 10.5.0.$n/24 dev eth0
addr add fd05::$n/64 dev eth0
route add default via 10.5.0.66
route add ::/0 via fd05::66
link add cni0 up type bridge
addr add 10.244.$n.1/24 dev cni0
addr add fd44:0:0:$n::1/64 dev cni0
link add veth0 up master cni0 type veth peer eth0 netns $2-$id
END
  add $2 <<END
link set eth0 up
addr add 10.244.$n.2/24 dev eth0
addr add fd44:0:0:$n::2/64 dev eth0
route add default via 10.244.$n.1
route add ::/0 via fd44:0:0:$n::1
END
  if [ $tunnel = true ]; then add $1 <<END
link add flannel.1 up type vxlan id 1 dstport 4789 local 10.5.0.$n remote 10.5.0.$other
addr add 10.244.$n.0/32 dev flannel.1
addr add fd44:0:0:$n::100/128 dev flannel.1
route add 10.244.$other.0/24 via 10.244.$other.0 dev flannel.1 onlink
route add fd44:0:0:$other::100/128 dev flannel.1
route add fd44:0:0:$other::/64 via fd44:0:0:$other::100 dev flannel.1
END
  else add $1 <<END
route add 10.244.$other.0/24 via 10.5.0.$other
route add fd44:0:0:$other::/64 via fd05::$other
END
  fi
  on $1 nft -f - <<END
table inet proxy {
  chain services {
    type nat hook prerouting priority -100
    ip daddr 10.96.0.1 tcp dport 443 dnat ip to 10.5.0.1:6443
    ip6 daddr fd96::1 tcp dport 443 dnat ip6 to [fd05::1]:6443
    ip daddr 10.96.0.2 tcp dport 80 dnat ip to 10.5.0.1:9101
    ip daddr 10.96.0.3 tcp dport 80 dnat ip to 10.5.0.1:50000
    ip daddr 10.96.0.10 meta l4proto { tcp, udp } dnat ip to 10.244.$other.2:80
    ip daddr 192.0.2.1 meta l4proto tcp dnat ip to 10.244.$n.2:80
    fib daddr type local tcp dport { 30080, 30443 } dnat ip to 10.244.$n.2:80
    fib daddr type local tcp dport { 30080, 30443 } dnat ip6 to [fd44:0:0:$n::2]:80
  }
  chain masquerading {
    type nat hook postrouting priority 100
    ip saddr 127.0.0.1 oifname cni0 masquerade
    ip saddr 10.244.0.0/16 ip daddr != 10.244.0.0/16 masquerade
    ip6 saddr fd44::/56 ip6 daddr != fd44::/56 masquerade
    ip saddr != 10.244.0.0/16 ip daddr 10.244.$other.0/24 masquerade
    ip6 saddr != fd44::/56 ip6 daddr fd44:0:0:$other::/64 masquerade
    ip saddr != 10.244.0.0/16 ct original ip daddr 10.96.0.0/12 masquerade
    ip6 saddr != fd44::/56 ct original ip6 daddr fd96::/112 masquerade
  }
  chain hostport {
    type nat hook output priority -100
    ip daddr 127.0.0.1 tcp dport 30080 dnat ip to 10.244.$n.2:80
  }
}
END
}
node plane planePod 1
node worker pod 2
add worker <<END
link add eth1 up type veth peer eth0 netns private-$id
addr add 10.6.0.2/24 dev eth1
END
add private <<END
link set eth0 up
addr add 10.6.0.9/24 dev eth0
route add default via 10.6.0.2
END
# portmap sets this for a host port. The pod stands for one that writes its own packets.
on worker sh -c 'echo 1 > /proc/sys/net/ipv4/conf/cni0/route_localnet'
on pod sh -c 'echo 1 > /proc/sys/net/ipv4/conf/eth0/route_localnet; ip addr flush lo'`;

/**
 * Prints those of the paths `HOST [as SOURCE] [from PORT] [udp|echo|ping] ADDRESS PORT` that are
 * open. With `udp`, a datagram only has to arrive, because a forged source gets no answer. With
 * `echo` (UDP) and `ping`, the reply has to arrive, too.
 */
const PROBE = `import ctypes, os, select, socket, sys, time
def enter(host):
  fd = os.open(f"/run/netns/{host}-{sys.argv[1]}", os.O_RDONLY)
  assert ctypes.CDLL(None).setns(fd, 0) == 0
servers, receivers, clients, askers = [], [], {}, {}
for host in ${JSON.stringify(HOSTS)}:
  enter(host)
  for port in 80, 2379, 6443, 9101, 10250, 50000:
    servers.append(socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True))
    receivers.append(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM))
    receivers[-1].bind(("::", port))
for path in sys.argv[2:]:
  host, *options, address, port = path.split()
  enter(host)
  family = socket.AF_INET6 if ":" in address else socket.AF_INET
  if "ping" in options:
    client = socket.socket(family, socket.SOCK_DGRAM, 58 if ":" in address else 1)
    client.sendto(bytes([128 if ":" in address else 8]) + bytes(7), (address, 0))
    askers[path] = client
    continue
  is_udp = "udp" in options or "echo" in options
  client = socket.socket(family, socket.SOCK_DGRAM if is_udp else socket.SOCK_STREAM)
  client.setblocking(False)
  client.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
  if "as" in options: client.bind((options[1], 0))
  if "from" in options: client.bind(("", int(options[1])))
  client.connect_ex((address, int(port)))
  if "udp" in options: client.send(path.encode())
  elif "echo" in options:
    client.send(b"echo")
    askers[path] = client
  else: clients[path] = client
end = time.monotonic() + 0.5
while True:
  ready = select.select(receivers, [], [], max(0, end - time.monotonic()))[0]
  if not ready: break
  data, sender = ready[0].recvfrom(99)
  if data == b"echo": ready[0].sendto(data, sender)
  else: print(data.decode())
for path, client in askers.items():
  if select.select([client], [], [], 0)[0]: print(path)
for path, client in clients.items():
  if client.getsockopt(socket.SOL_TCP, socket.TCP_INFO, 1) == b"\\1": print(path)`;

type Firewall = NetworkSection["firewall"];

async function cluster({ hasTunnel }: { hasTunnel: boolean }) {
  await using stack = new AsyncDisposableStack();
  const id = crypto.randomUUID();
  const removal = HOSTS.map((host) => `ip netns del ${host}-${id}`).join(";");
  stack.defer(async () => void await output("sh", ["-c", removal]));
  await output("sh", ["-c", SETUP, "sh", id, `${hasTunnel}`]);
  const directory = stack.use(await tempDir()).path;
  const worlds = ["plane", "worker"].map((host) => {
    const launch = ({ path, args }: { path: string; args: readonly string[] }) =>
      Promise.resolve(new Deno.Command("ip", {
        args: ["netns", "exec", `${host}-${id}`, path, ...args],
        stdin: "piped",
        stdout: "piped",
        stderr: "piped",
      }).spawn());
    return [
      firewallSetting({
        cmdline: KernelCmdline.parse(""),
        programs: { launch },
        isLoaded: new Latest<true>(),
        network: new Latest({ links: hasTunnel ? { "flannel.1": {} } : {} }),
        file: `${directory}/${host}`,
      }),
      loopbackSetting({ programs: { launch }, file: `${directory}/${host}-loopback` }),
    ];
  }).map((settings) => stack.use(settingsWorld(...settings)));
  const probe = async (paths: string[]) => {
    const open = (await output("python3", ["-c", PROBE, id, ...paths])).split("\n");
    return paths.filter((path) => open.includes(path));
  };
  const all = stack.move();
  return {
    run: (host: string, script: string) =>
      output("ip", ["netns", "exec", `${host}-${id}`, "sh", "-ec", script]),
    /** Checks that all paths exist, and that only `open` remain after the settings are applied. */
    async assertPaths(network: NetworkSection, paths: { open: string[]; closed: string[] }) {
      const both = [...paths.open, ...paths.closed];
      // New links need up to a second.
      let found: string[] = [];
      for (let tries = 0; tries < 10 && found.length < both.length; tries++) {
        found = await probe(both);
      }
      assert.deepEqual(found, both);
      const podSubnets = ["10.244.0.0/16", "fd44::/56"];
      const serviceSubnets = ["10.96.0.0/12", "fd96::/112"];
      for (const world of worlds) {
        world.settings.start();
        await world.apply({ network }, { network: { dnsDomain: "", podSubnets, serviceSubnets } });
        assert.deepEqual(await currentProblems(world.state), []);
      }
      assert.deepEqual(await probe(both), paths.open);
    },
    [Symbol.asyncDispose]: () => all.disposeAsync(),
  };
}

function rule(protocol: string, ports: string[], ...subnets: string[]) {
  return { portSelector: { protocol, ports }, ingress: subnets.map((subnet) => ({ subnet })) };
}

const NODES = ["10.5.0.0/30", "fd05::/126"];
const RULES = [
  rule("tcp", ["6443", "10250", "50000"], ...NODES),
  rule("tcp", ["50000"], "10.5.0.7/32"),
  rule("tcp", ["2379"], "10.5.0.1/32", "fd05::1/128"),
  rule("udp", ["4789"], ...NODES),
  rule("tcp", ["440-449", "30443"], "0.0.0.0/0", "::/0"),
];
const BLOCK: Firewall = { ingress: "block", rules: RULES };

/** What a cluster needs. */
const CLUSTER = ["pod", "planePod"].flatMap((pod) =>
  ["10.96.0.1 443", "fd96::1 443", "10.96.0.10 53", "udp 10.96.0.10 53", "10.96.0.3 80"]
    .concat("10.244.1.2 80", "10.244.2.2 80", "fd44:0:0:1::2 80", "fd44:0:0:2::2 80")
    .concat("10.5.0.1 10250", "10.5.0.2 10250", "fd05::2 10250", "10.5.0.66 80")
    .map((target) => `${pod} ${target}`)
).concat("plane 10.244.2.2 80", "plane fd44:0:0:2::2 80", "plane 10.5.0.2 10250");

const missing = lacksProgram("ip", "nft", "python3");

for (const hasTunnel of [true, false]) {
  const pods = `${hasTunnel ? "with" : "without"} a tunnel for pods`;

  rootTest(`firewallSetting() lets a neighbor reach only published ports, ${pods}`, async () => {
    await using nodes = await cluster({ hasTunnel });
    const from = (...targets: string[]) => targets.map((target) => `neighbor ${target}`);
    await nodes.assertPaths({ firewall: BLOCK }, {
      open: [
        ...CLUSTER,
        ...from("10.5.0.2 30443", "fd05::2 30443", "192.0.2.1 443", "as 10.5.0.7 10.5.0.2 50000"),
      ],
      closed: from(
        ...["10.5.0.2 50000", "10.5.0.2 30080", "fd05::2 30080", "192.0.2.1 80", "10.6.0.9 80"],
        ...["10.96.0.1 443", "fd96::1 443", "10.96.0.3 80", "udp 10.96.0.10 53"],
        ...["10.244.1.2 80", "10.244.2.2 80", "fd44:0:0:1::2 80", "fd44:0:0:2::2 80"],
        ...["10.244.1.1 9101", "10.244.2.1 30080", "fd44:0:0:2::1 30080"],
        "as 10.5.0.7 10.96.0.1 443",
      ),
    });
  }, missing);

  rootTest(`firewallSetting() closes ports for pods on each address, ${pods}`, async () => {
    await using nodes = await cluster({ hasTunnel });
    const addresses = (n: number) => [
      ...[`10.5.0.${n}`, `fd05::${n}`, `10.244.${n}.1`, `fd44:0:0:${n}::1`],
      ...hasTunnel ? [`10.244.${n}.0`] : [],
    ];
    await nodes.assertPaths({ firewall: BLOCK }, {
      open: ["planePod 10.5.0.1 2379", "planePod 10.5.0.2 30443"],
      closed: [
        ...[...addresses(1), ...addresses(2)].flatMap((address) =>
          [`${address} 2379`, `${address} 9101`, `udp ${address} 9101`].map((to) => `pod ${to}`)
        ),
        ...["pod 10.244.1.1 30080", "pod 10.96.0.2 80", "planePod 10.96.0.2 80"],
      ],
    });
  }, missing);

  rootTest(`firewallSetting() drops packets with a forged source, ${pods}`, async () => {
    await using nodes = await cluster({ hasTunnel });
    const rules = [...RULES, rule("udp", ["80"], "10.244.0.0/16", "10.5.0.7/32")];
    await nodes.assertPaths({ firewall: { ingress: "block", rules } }, {
      open: ["pod udp 10.5.0.2 80", "neighbor as 10.5.0.7 udp 10.5.0.2 80"],
      closed: [
        ...["10.244.2.2", "10.96.0.10", "10.5.0.2"]
          .map((to) => `neighbor as 10.244.2.9 udp ${to} 80`),
        "neighbor as fd44:0:0:2::9 udp fd44:0:0:2::2 80",
        "neighbor as 10.244.77.7 udp 10.96.0.10 53",
        "neighbor as 10.244.77.7 udp 10.6.0.9 80",
        ...hasTunnel ? ["neighbor as 10.244.77.7 udp 10.244.2.2 80"] : [],
        ...["10.5.0.1", "10.5.0.2"].map((to) => `pod as 10.5.0.7 udp ${to} 80`),
      ],
    });
  }, missing);
}

/** Turns off connection tracking for pods like Cilium does, which also replaces the NAT rules. */
const NO_TRACKING = `nft -f - <<END
delete table inet proxy
table inet untracked {
  chain pods {
    ip saddr 10.244.0.0/16 notrack
    ip daddr 10.244.0.0/16 notrack
    ip6 saddr fd44::/56 notrack
    ip6 daddr fd44::/56 notrack
  }
  chain prerouting { type filter hook prerouting priority raw; jump pods; }
  chain output { type filter hook output priority raw; jump pods; }
}
END`;

rootTest("firewallSetting() passes replies but no new connections of untracked pods", async () => {
  await using nodes = await cluster({ hasTunnel: false });
  for (const node of ["plane", "worker"]) await nodes.run(node, NO_TRACKING);
  const each = (client: string, ...addresses: string[]) =>
    addresses.flatMap((address) =>
      ["", "echo ", "ping "].map((protocol) => `${client} ${protocol}${address} 80`)
    );
  const pod = ["10.244.2.2", "fd44:0:0:2::2"];
  const node = ["10.244.2.1", "fd44:0:0:2::1", "10.5.0.2", "fd05::2", "10.5.0.1"];
  await nodes.assertPaths({ firewall: BLOCK }, {
    open: [
      ...["worker", "plane", "planePod"].flatMap((client) => each(client, ...pod)),
      ...each("pod", "10.5.0.66", "fd05::66"),
      "pod 10.5.0.2 10250",
    ],
    closed: [
      ...node.flatMap((address) => [`pod ${address} 9101`, `pod udp ${address} 9101`]),
      // A source port such as DNS doesn't make a packet a reply, even to an ephemeral port.
      ...["pod from 53 udp 10.244.2.1 50000", "pod from 443 10.244.2.1 50000"],
      ...pod.flatMap((address) => [`neighbor ${address} 80`, `neighbor udp ${address} 80`]),
    ],
  });
}, missing);

rootTest("firewallSetting() does not let a pod leave the tunnel as another node", async () => {
  await using nodes = await cluster({ hasTunnel: true });
  // Any pod can send such packets to the port of the tunnel, because its node is admitted there.
  await nodes.run("worker", "ip route add 10.5.0.7 via 10.244.1.0 dev flannel.1 onlink");
  await nodes.run("worker", "nft insert rule inet proxy masquerading ip daddr 10.5.0.7 accept");
  await nodes.assertPaths({ firewall: BLOCK }, { open: [], closed: ["pod 10.5.0.7 80"] });
}, missing);

rootTest("firewallSetting() always lets pods reach the Service of the API server", async () => {
  await using nodes = await cluster({ hasTunnel: true });
  await nodes.assertPaths({ firewall: { ingress: "block" } }, {
    open: ["planePod 10.96.0.1 443", "planePod fd96::1 443"],
    closed: ["planePod 10.5.0.1 6443"],
  });
}, missing);

rootTest("firewallSetting() admits no pod through its node if a rule excepts it", async () => {
  await using nodes = await cluster({ hasTunnel: true });
  const ingress = [{ subnet: "10.0.0.0/8", except: "10.244.0.0/16" }];
  const rules = [{ ...rule("tcp", ["9101"]), ingress }];
  await nodes.assertPaths({ firewall: { ingress: "block", rules } }, {
    open: ["plane 10.5.0.2 9101"],
    closed: ["pod 10.5.0.2 9101"],
  });
}, missing);

rootTest("firewallSetting() passes what a bridge of the configuration switches", async () => {
  await using nodes = await cluster({ hasTunnel: true });
  await nodes.run(
    "worker",
    `ip link add br0 up type bridge; ip addr flush eth0; ip addr add 10.5.0.2/24 dev br0
    ip link set eth0 master br0; ip link set eth1 master br0`,
  );
  await nodes.run("private", "ip addr add 10.5.0.9/24 dev eth0");
  await nodes.run("neighbor", "ip route replace default via 10.5.0.2");
  const interfaces = [{ interface: "br0", mtu: 0, bridge: { interfaces: ["eth0", "eth1"] } }];
  await nodes.assertPaths({ firewall: BLOCK, interfaces }, {
    open: ["neighbor 10.5.0.9 80"],
    closed: ["neighbor 10.244.2.2 80", "neighbor 192.0.2.1 80"],
  });
}, missing);

rootTest(
  "firewallSetting() closes a port with rules on each path if it accepts others",
  async () => {
    await using nodes = await cluster({ hasTunnel: true });
    const rules = [rule("tcp", ["6443", "9101", "10250", "30080", "50000"], ...NODES)];
    await nodes.assertPaths({ firewall: { ingress: "accept", rules } }, {
      open: [...CLUSTER, "neighbor 10.244.2.2 80", "neighbor 10.5.0.2 80", "pod 10.244.2.1 80"],
      closed: [
        "10.96.0.1 443",
        "fd96::1 443",
        "10.96.0.3 80",
        "10.244.2.1 30080",
        "192.0.2.1 30080",
      ]
        .map((target) => `neighbor ${target}`).concat("pod 10.244.2.1 9101"),
    });
  },
  missing,
);

rootTest("loopbackSetting() keeps pods from 127.0.0.1 of a node without a firewall", async () => {
  await using nodes = await cluster({ hasTunnel: true });
  await nodes.assertPaths({}, {
    open: [...CLUSTER, "worker 127.0.0.1 80", "worker 127.0.0.1 30080"],
    closed: ["pod 127.0.0.1 80", "pod udp 127.0.0.53 80", "pod as 127.0.0.9 udp 10.244.2.1 80"],
  });
}, missing);
