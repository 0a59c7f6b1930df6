/** Decides whether a new release is healthy: everything that was healthy before the upgrade must be so again. */
import { type ServiceManager, systemClock } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { UdpSocket } from "$ffi/udp.ts";
import { isNodeReady, type OwnKube } from "../kubernetes/node.ts";
import type { HealthyParts, UpgradeRecord } from "./slots.ts";

/** Dependencies of the health checks for new releases. */
export interface HealthDeps {
  readonly services: Pick<ServiceManager, "list">;
  readonly ownKube: () => Promise<OwnKube>;
  /** Returns whether a default gateway responds. */
  readonly reachesGateway: () => Promise<boolean>;
}

/** Services that depend on a registry and on other machines. The boot does not wait for them. */
export const CLUSTER_SERVICES: ReadonlySet<string> = new Set(["etcd", "kubelet"]);

/**
 * Services that a new release needs only if they were healthy before the upgrade. trustd does not start with an
 * invalid token or CA.
 */
const OPTIONAL_SERVICES: ReadonlySet<string> = new Set([...CLUSTER_SERVICES, "trustd"]);

/**
 * Returns why the new release is not healthy yet. All local services must be up, including the API. The optional
 * services, the node and a gateway must work if they did before the upgrade.
 */
export async function missingFrom(
  { services, ownKube, reachesGateway }: HealthDeps,
  record: UpgradeRecord | undefined,
  signal: AbortSignal,
): Promise<string[]> {
  const required = new Set(record?.services ?? []);
  const present = services.list();
  const down = present
    .filter(({ id, up }) => !up && (!OPTIONAL_SERVICES.has(id) || required.has(id)))
    .map(({ id, state, health, events }) => {
      // A service that does not start has no health. Its last event says why.
      const reason = health.lastMessage || (events.at(-1)?.message ?? "");
      return `service ${id} is ${state}${reason === "" ? "" : ` (${reason})`}`;
    });
  const absent = [...required].filter((id) => !present.some((service) => service.id === id))
    .map((id) => `service ${id} does not exist`);
  const node = record?.node === undefined ? [] : await nodeFault(ownKube, record.node, signal);
  const isOffline = record?.gateway === true && !await reachesGateway();
  return [...down, ...absent, ...node, ...(isOffline ? ["no default gateway responds"] : [])];
}

/**
 * Returns the healthy optional services, the node if it is Ready, and whether a gateway responds. With a new
 * release, they must be healthy again.
 */
export async function healthyParts(
  { services, ownKube, reachesGateway }: HealthDeps,
  signal: AbortSignal,
): Promise<HealthyParts> {
  const up = services.list().filter(({ id, up }) => up && OPTIONAL_SERVICES.has(id));
  const found = {
    services: up.map(({ id }) => id),
    ...(await reachesGateway() ? { gateway: true } : {}),
  };
  if (!found.services.includes("kubelet")) return found;
  try {
    using own = await ownKube();
    const ready = await isNodeReady(own.kube, own.node, { signal });
    return ready ? { ...found, node: own.node } : found;
  } catch {
    return found;
  }
}

/** Time for a gateway to answer an ARP request. */
const ARP_MS = 1_000;
/** ATF_COM of linux/if_arp.h: the hardware address is known. */
const RESOLVED = 2;
/** The discard service (RFC 863). The kernel resolves the hardware address of the gateway before it sends. */
const DISCARD_PORT = 9;

interface Gateway {
  readonly device: string;
  readonly address: string;
}

/**
 * Returns whether an IPv4 default gateway responds. The services of a cluster with a single control plane are
 * healthy even if its address is on the wrong interface, because a machine always reaches its own addresses.
 */
export async function reachesGateway(
  directory = "/proc/net",
  send: (gateway: Gateway) => void = discard,
): Promise<boolean> {
  const rows = async (file: string) =>
    (await Deno.readTextFile(`${directory}/${file}`)).split("\n").map((row) => row.split(/\s+/));
  const gateways = (await rows("route")).flatMap(([device = "", target, via = ""]): Gateway[] =>
    target === "00000000" && via !== target
      ? [{ device, address: Uint8Array.fromHex(via).reverse().join(".") }]
      : []
  );
  const isFound = async () => {
    const known = (await rows("arp")).filter(([, , flags]) => (Number(flags) & RESOLVED) !== 0);
    return gateways.some(({ device, address }) =>
      known.some((row) => row[0] === address && row[5] === device)
    );
  };
  if (gateways.length === 0) return false;
  if (await isFound()) return true;
  for (const gateway of gateways) send(gateway);
  await systemClock.sleep(ARP_MS);
  return await isFound();
}

/** Sends a packet that the gateway ignores, so that the kernel asks for its hardware address. */
function discard({ device, address }: Gateway): void {
  try {
    using socket = new UdpSocket({ hostname: "0.0.0.0", port: 0 }, { device });
    socket.send(new Uint8Array(1), { hostname: address, port: DISCARD_PORT });
  } catch {
    // The interface is down, or has no address.
  }
}

async function nodeFault(
  ownKube: HealthDeps["ownKube"],
  node: string,
  signal: AbortSignal,
): Promise<string[]> {
  try {
    using own = await ownKube();
    const ready = await isNodeReady(own.kube, node, { signal });
    return ready ? [] : [`node "${node}" is not Ready`];
  } catch (error) {
    return [`node "${node}" cannot be read: ${messageOf(error)}`];
  }
}
