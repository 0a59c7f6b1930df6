/** Finds out whether the default gateway responds. */
import { UdpSocket } from "$ffi/udp.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { type Gateway, listGateways, readRows } from "../probes/peers.ts";

/** How long to wait for a gateway's ARP reply. */
const ARP_MS = 1_000;
/** Marks an ARP entry whose MAC address is known: ATF_COM in linux/if_arp.h. */
const RESOLVED = 2;
/** The port of the discard service (RFC 863), which ignores all packets. */
const DISCARD_PORT = 9;

/**
 * Returns whether an IPv4 default gateway responds, or any gateway if there is no default route.
 * Service health cannot show this: a machine always reaches its own addresses, so a single control
 * plane is healthy even if its address is on the wrong interface.
 */
export async function reachesGateway(
  directory = "/proc/net",
  send: typeof discard = discard,
): Promise<boolean> {
  const all = await listGateways(directory);
  const defaults = all.filter(({ isDefault }) => isDefault);
  const gateways = defaults.length > 0 ? defaults : all;
  const isFound = async () => {
    // Pod networks add permanent entries for the gateways of their routes, which prove nothing.
    const known = (await readRows(`${directory}/arp`)).filter(([, , flags]) =>
      defaults.length > 0 ? Number(flags) & RESOLVED : Number(flags) === RESOLVED
    );
    return gateways.some(({ device, address }) =>
      known.some((row) => row[0] === address && row[5] === device)
    );
  };
  if (gateways.length === 0) return false;
  if (await isFound()) return true;
  for (const { device, address } of gateways) send({ device, address });
  await systemClock.sleep(ARP_MS);
  return await isFound();
}

/** Sends a packet that the gateway ignores, so that the kernel resolves its MAC address. */
function discard({ device, address }: Omit<Gateway, "isDefault">): void {
  try {
    using socket = new UdpSocket({ hostname: "0.0.0.0", port: 0 }, { device });
    socket.send(new Uint8Array(1), { hostname: address, port: DISCARD_PORT });
  } catch {
    // The interface is down, or has no address.
  }
}
