/**
 * Checks whether another host uses the IP address of this node. networkd checks that only when it
 * adds an address.
 */
import { PacketSocket } from "$ffi/packet.ts";
import { pollUntil } from "$lib/clock/mod.ts";
import { arpProbe, decodeArp, encodeArp } from "$lib/codec/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import { nodeAddress } from "$lib/kube/mod.ts";
import { entriesIn } from "../process/files.ts";
import type { ProbeContext, ProbeResult } from "./context.ts";
import { listGateways, readRows } from "./peers.ts";

const LINKS = "/sys/class/net";
/** The link type of Ethernet: ARPHRD_ETHER in linux/if_arp.h. */
const ETHERNET = "1";
const POLLS = { pauseMs: 50, times: 5 } as const;
/** Limits the work of one poll on a network that is flooded with ARP. */
const MAX_PACKETS = 200;

async function attribute(link: string, name: string): Promise<string> {
  return (await readIfPresent(`${LINKS}/${link}/${name}`).catch(() => ""))?.trim() ?? "";
}

/**
 * Returns the hardware addresses whose ARP replies do not prove a conflict. Linux answers on each
 * of its own links, and the router of a cloud can answer for all addresses.
 */
async function harmlessMacs(): Promise<string[]> {
  const gateways = (await listGateways()).map(({ address }) => address);
  const routers = (await readRows("/proc/net/arp")).filter(([ip = ""]) => gateways.includes(ip));
  const own = (await entriesIn(LINKS)).map(({ name }) => attribute(name, "address"));
  return [...routers.map(([, , , mac = ""]) => mac), ...await Promise.all(own)];
}

/**
 * Reports another host that uses the node's IPv4 address. It sends an ARP probe (RFC 5227), which
 * does not change the neighbour tables of other hosts.
 */
export async function addressProbe({ node, signal }: ProbeContext): Promise<ProbeResult> {
  const address = nodeAddress(node);
  const link = Deno.networkInterfaces().find((one) => one.address === address);
  if (link?.family !== "IPv4" || await attribute(link.name, "type") !== ETHERNET) return undefined;
  using socket = new PacketSocket(Number(await attribute(link.name, "ifindex")), {
    protocol: "ARP",
  });
  socket.send(encodeArp(arpProbe(await attribute(link.name, "address"), address)));
  const senders = new Set<string>();
  await pollUntil(() => {
    for (let count = 0; count < MAX_PACKETS; count++) {
      const packet = socket.tryReceive();
      if (!packet) break;
      try {
        const { senderIp, senderMac } = decodeArp(packet.bytes);
        if (senderIp === address) senders.add(senderMac);
      } catch {
        // Any host can send a malformed packet.
      }
    }
    return false;
  }, { ...POLLS, signal });
  const [other] = senders.size === 0 ? [] : senders.difference(new Set(await harmlessMacs()));
  if (other === undefined) return [];
  const detail = `${link.name}: the host with MAC address ${other} is also using ${address}`;
  return [{ code: "network.addressConflict", subject: address, detail }];
}
