import assert from "node:assert/strict";
import { lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { admits, firewallOf } from "$lib/config/mod.ts";
import type { NetworkSection } from "$lib/daemon/mod.ts";
import { currentProblems } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { firewallSetting } from "./firewall.ts";
import { settingsWorld } from "./testing.ts";

const SOURCES = ["10.5.0.1", "10.5.0.2", "10.5.1.1", "fd05::1"];
const PORTS = [80, 81, 90, 30080];

/** Listens on the ports of the arguments, and prints a line. */
const SERVER = `import socket, sys
all = [socket.create_server(("::", int(port)), family=socket.AF_INET6, dualstack_ipv6=True,
  backlog=500) for port in sys.argv[1:]]
print(flush=True)
sys.stdin.read()`;
/** Prints those arguments of the form source,target,port with which a connection works. */
const CLIENT = `import socket, sys, concurrent.futures as f
def connect(text):
  source, target, port = text.split(",")
  try: socket.create_connection((target, int(port)), 0.4, (source, 0))
  except OSError: return ""
  return text
print(*filter(None, f.ThreadPoolExecutor(50).map(connect, sys.argv[1:])))`;

/** Returns a node in a network namespace, with another one for its clients. */
async function network(cmdline = "") {
  await using stack = new AsyncDisposableStack();
  const [node, others] = ["node", "others"].map((name) => `${name}-${crypto.randomUUID()}`);
  for (const name of [node!, others!]) {
    await output("ip", ["netns", "add", name]);
    stack.defer(async () => void await output("ip", ["netns", "del", name]));
  }
  const run = (name: string, ...command: string[]) =>
    output("ip", ["netns", "exec", name, ...command]);
  const link = (...addresses: string[]) =>
    ["link set lo up", "link set eth0 up", ...addresses.map((one) => `addr add ${one} dev eth0`)]
      .map((line) => `ip ${line}${line.includes(":") ? " nodad" : ""}`).join(" && ");
  await run(node!, "ip", "link", "add", "eth0", "type", "veth", "peer", "eth0", "netns", others!);
  await run(node!, "sh", "-c", link("10.5.0.9/16", "fd05::9/64"));
  const sources = SOURCES.map((one) => `${one}/${one.includes(":") ? 64 : 16}`);
  await run(others!, "sh", "-c", link(...sources));
  // What kube-proxy does for a node port.
  await run(
    node!,
    "nft",
    "table inet proxy { chain nat { type nat hook prerouting priority -100; " +
      "tcp dport 30080 redirect to :81; }; }",
  );
  const spawn = (...command: string[]) =>
    new Deno.Command("ip", {
      args: ["netns", "exec", node!, ...command],
      stdin: "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
  const server = spawn("python3", "-c", SERVER, "80", "81", "90");
  stack.defer(async () => void await Promise.all([server.stdin.close(), server.status]));
  for await (const _ of server.stdout) break;
  await server.stderr.cancel();
  const file = await Deno.makeTempFile();
  stack.defer(() => Deno.remove(file));
  const world = stack.use(settingsWorld(firewallSetting({
    cmdline: KernelCmdline.parse(cmdline),
    programs: { launch: ({ path, args }) => Promise.resolve(spawn(path, ...args)) },
    isLoaded: new Latest<true>(),
    network: new Latest(),
    file,
  })));
  const all = stack.move();
  return {
    async apply(firewall: NetworkSection["firewall"]) {
      await world.apply({ network: firewall ? { firewall } : {} });
      assert.deepEqual(await currentProblems(world.state), []);
    },
    tables: () => run(node!, "nft", "list", "tables"),
    connect: async (...attempts: string[]) =>
      (await run(others!, "python3", "-c", CLIENT, ...attempts)).match(/\S+/g) ?? [],
    [Symbol.asyncDispose]: () => all.disposeAsync(),
  };
}

const rule = (ports: string[], ...ingress: { subnet: string; except?: string }[]) => (
  { portSelector: { protocol: "tcp", ports }, ingress }
);
const RULES = [
  rule(["79-81", "80"], { subnet: "10.5.0.0/16", except: "10.5.0.2/32" }, {
    subnet: "10.5.0.7/24",
  }),
  rule(["81", "30080"], { subnet: "10.5.0.0/24" }, { subnet: "fd05::/64" }),
  { portSelector: { protocol: "icmpv6", ports: [] }, ingress: [] },
];
const missing = lacksProgram("ip", "nft", "python3");

rootTest("firewallSetting() passes what admits() says, and removes only its table", async () => {
  await using node = await network();
  const attempts = SOURCES.flatMap((source) => PORTS.map((port) => ({ source, port })));
  const textOf = ({ source, port }: typeof attempts[number]) =>
    `${source},${source.includes(":") ? "fd05::9" : "10.5.0.9"},${port}`;
  for (const [ingress, count] of [["block", 9], ["accept", 8]] as const) {
    await node.apply({ ingress, rules: RULES });
    const firewall = firewallOf({ network: { firewall: { ingress, rules: RULES } } });
    // A redirected connection also has to pass the rules of its new port.
    const expected = attempts.filter(({ source, port }) =>
      [port, port === 30080 ? 81 : port].every((port) =>
        admits(firewall, source, { protocol: "tcp", port })
      )
    );
    assert.deepEqual(await node.connect(...attempts.map(textOf)), expected.map(textOf));
    assert.equal(expected.length, count);
  }
  await node.apply(undefined);
  assert.deepEqual(await node.connect(...attempts.map(textOf)), attempts.map(textOf));
  assert.equal(await node.tables(), "table inet proxy\n");
}, missing);

rootTest("firewallSetting() loads no rules with talos.network.reset", async () => {
  await using node = await network("talos.network.reset");
  await node.apply({ ingress: "block" });
  assert.equal(await node.tables(), "table inet proxy\n");
}, missing);
