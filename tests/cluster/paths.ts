/** Connects from a pod, or from a host next to the nodes of a cluster of containers. */
import assert from "node:assert/strict";
import { output } from "$ffi/testing.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { BRIDGE } from "../../cmd/talosctl/cluster/containers/network_process.ts";
import type { ContainerCluster } from "./containers.ts";

/** Prints those arguments of the form address:port that accept a connection. */
const CLIENT = `import socket, sys, concurrent.futures as f
def connect(target):
  try: socket.create_connection(target.rsplit(":", 1), 3)
  except OSError: return ""
  return target
print(*filter(None, f.ThreadPoolExecutor(200).map(connect, sys.argv[1:])))`;

/** Runs programs of this host in another network namespace. */
export class Sender {
  constructor(readonly namespace: string) {}

  run(...command: string[]): Promise<string> {
    return output("nsenter", [`--net=${this.namespace}`, ...command]);
  }

  /** Returns those of the targets `address:port` that accept a connection. */
  async reached(targets: readonly string[]): Promise<string[]> {
    return (await this.run("python3", "-c", CLIENT, ...targets)).match(/\S+/g) ?? [];
  }
}

/** Adds a host with this address to the link of the nodes. Its default route is `router`. */
export async function neighbor(
  cluster: ContainerCluster,
  { address, router }: { readonly address: string; readonly router: string },
  stack: AsyncDisposableStack,
): Promise<Sender> {
  const name = `neighbor-${crypto.randomUUID()}`;
  await output("ip", ["netns", "add", name]);
  stack.defer(async () => void await output("ip", ["netns", "del", name]));
  const link = `ip link add neighbor up master ${BRIDGE} type veth peer eth0 netns ${name}`;
  const { code, stderr } = await cluster.inNetwork(link.split(" "));
  assert.equal(code, 0, stderr);
  const sender = new Sender(`/run/netns/${name}`);
  const commands = ["link set eth0 up", `addr add ${address}/24 dev eth0`]
    .concat(`route add default via ${router}`);
  for (const command of commands) await sender.run("ip", ...command.split(" "));
  return sender;
}

/** Starts a pod with a host port on a node. */
export async function pod({ kubectl }: ContainerCluster, nodeName: string): Promise<Sender> {
  const marker = crypto.randomUUID();
  const container = {
    name: "app",
    image: IMAGES.pause,
    env: [{ name: "MARKER", value: marker }],
    ports: [{ containerPort: 80, hostPort: 8080 }],
  };
  await kubectl.apply({
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "sender", namespace: "kube-system" },
    spec: { nodeName, containers: [container] },
  });
  await kubectl.print([
    "-n",
    "kube-system",
    "wait",
    "--for=condition=Ready",
    "--timeout=120s",
    "pod/sender",
  ]);
  for await (const { name } of Deno.readDir("/proc")) {
    const environment = await Deno.readTextFile(`/proc/${name}/environ`).catch(() => "");
    if (environment.includes(marker)) return new Sender(`/proc/${name}/ns/net`);
  }
  assert.fail("the pod has no process");
}
