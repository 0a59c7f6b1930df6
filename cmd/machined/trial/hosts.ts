/** Finds out whether other hosts can still exchange packets with this machine. */
import net from "node:net";
import { Echo } from "$ffi/icmp.ts";
import { pollUntil } from "$lib/clock/mod.ts";
import { canonicalIp } from "$lib/codec/mod.ts";
import { type NetworkStatus, RESOLVERS } from "$lib/resources/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";

/** Host addresses, grouped by role. At least one host in each group must respond. */
export type HostGroups = Readonly<Record<string, readonly string[]>>;

const CLIENT = "the host that sent the change";
const CONTROL_PLANES = "the control planes";
const NAME_SERVERS = "the name servers";
const GATEWAYS = "the gateway";
/** The names above are keys in saved baselines, so messages reword them here. */
const LABELS: Readonly<Record<string, string>> = {
  [CONTROL_PLANES]: "the control plane nodes",
  [NAME_SERVERS]: "the DNS servers",
};

/** How long to wait for a host to respond. */
const ANSWER_MS = 1_500;
const POLL_MS = 20;
const DNS_PORT = 53;
/** Maximum number of hosts to probe per group. */
const MAX_HOSTS = 5;

/**
 * Returns the current DNS servers and gateways. Unlike the other groups, these can be replaced by
 * the change itself.
 */
function ofNetwork(network: NetworkStatus | undefined): HostGroups {
  const routes = Object.values(network?.routes ?? {}).filter(({ gateway }) => gateway);
  const defaults = routes.filter(({ destination }) => destination.endsWith("/0"));
  // Without a default route, use the gateways of static and DHCP routes. This leaves out the routes
  // of the pod network.
  const others = routes.filter(({ protocol }) => protocol === "static" || protocol === "dhcp");
  return {
    [NAME_SERVERS]: network?.resolvers[RESOLVERS]?.dnsServers ?? [],
    [GATEWAYS]: (defaults.length > 0 ? defaults : others).map(({ gateway }) => gateway),
  };
}

/** Returns the hosts that currently respond, by group. Omits groups in which none does. */
export async function answeringHosts(
  { network, client, controlPlanes }: {
    readonly network: NetworkStatus | undefined;
    readonly client: string | undefined;
    readonly controlPlanes: readonly string[];
  },
  probe = answers,
): Promise<HostGroups> {
  const sender = client === undefined ? [] : [client.replace(/^::ffff:(?=.*\.)/, "")];
  const all = { [CLIENT]: sender, [CONTROL_PLANES]: controlPlanes, ...ofNetwork(network) };
  const groups = await Promise.all(
    Object.entries(all).map(async ([role, addresses]) => {
      const others = [...new Set(addresses)].filter((one) => net.isIP(one) !== 0 && !isOwn(one));
      const asked = others.slice(0, MAX_HOSTS);
      const results = await Promise.all(asked.map((one) => probe(one, portOf(role))));
      return [role, asked.filter((_, i) => results[i])] as const;
    }),
  );
  const found = groups.filter(([, addresses]) => addresses.length > 0);
  // A new gateway may forward packets without answering pings itself, so the gateway is required
  // only if no other group answers.
  return Object.fromEntries(found.filter(([role]) => role !== GATEWAYS || found.length === 1));
}

/** Returns a message for each group whose hosts have all stopped responding. */
export async function silentHosts(
  before: HostGroups,
  network: NetworkStatus | undefined,
  probe = answers,
): Promise<string[]> {
  const current = ofNetwork(network);
  const reasons = await Promise.all(
    Object.entries(before).map(async ([role, known]) => {
      const addresses = (current[role] ?? known).slice(0, MAX_HOSTS);
      // A machine can be its own DNS server. In any other group, an address of this machine means
      // that it has taken that address from the other host, which it can no longer reach.
      const results = await Promise.all(
        addresses.map((one) => isOwn(one) ? role === NAME_SERVERS : probe(one, portOf(role))),
      );
      if (results.includes(true)) return [];
      const listed = addresses.join(", ") || "none is configured";
      return [`no response from ${LABELS[role] ?? role} (${listed})`];
    }),
  );
  return reasons.flatMap((some) => some);
}

function portOf(role: string): number {
  return role === NAME_SERVERS ? DNS_PORT : APID_PORT;
}

function isOwn(address: string): boolean {
  return address.startsWith("127.") ||
    Deno.networkInterfaces().some((own) => canonicalIp(own.address) === canonicalIp(address));
}

/**
 * Returns whether a host answers a ping, or accepts or refuses a TCP connection. It tries both,
 * because firewalls often drop one of them. Unlike ARP, both work only if this machine has a
 * correct address and the host has a route back.
 */
export async function answers(address: string, port: number): Promise<boolean> {
  using stack = new DisposableStack();
  let isAnswered = false;
  const socket = stack.adopt(net.connect({ host: address, port }), (it) => it.destroy());
  socket.on("connect", () => isAnswered = true);
  socket.on("error", ({ code }: NodeJS.ErrnoException) => isAnswered ||= code === "ECONNREFUSED");
  let echo: Echo | undefined;
  try {
    echo = stack.use(new Echo(address));
  } catch {
    // There is no route for the ping.
  }
  return await pollUntil(() => isAnswered || echo?.isAnswered() === true, {
    pauseMs: POLL_MS,
    times: 1 + ANSWER_MS / POLL_MS,
  });
}
