/** Checks that the gateways answer ARP or neighbor discovery. */
import {
  IFF,
  isInNetwork,
  type Neighbor,
  type NeighborState,
  type Route,
  RT_TABLE,
  RTN,
  RTPROT,
} from "$lib/codec/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import type { KernelNetwork } from "./reconcile.ts";

/** A gateway, with the name and the addresses of its link. */
export interface Gateway extends Neighbor {
  readonly link: string;
  readonly own: readonly string[];
  /** Whether the gateway leads to the internet, and not only to certain networks. */
  readonly isMain: boolean;
}

/** RTNH_F_DEAD: the kernel skips the route, because its link has no carrier. */
const DEAD = 1;

/** Returns the routes that can carry packets, in the order in which the kernel prefers them. */
export function usableRoutes({ routes }: Pick<KernelNetwork, "routes">): Route[] {
  return routes.filter(({ table, type, flags }) =>
    table === RT_TABLE.MAIN && type === RTN.UNICAST && (flags & DEAD) === 0
  ).toSorted((a, b) => b.prefix - a.prefix || a.metric - b.metric);
}

/**
 * A public address in each half of the IPv4 space, and one in IPv6. They are only used to look up
 * routes, and no packets are sent to them.
 */
const FAR_AWAY = ["64.0.0.1", "200.0.0.1", "2400::1"];

/** Returns the gateways to the rest of the world, and those of static routes and of DHCP. */
export function usedGateways(now: KernelNetwork): Gateway[] {
  const links = new Map(
    now.links.filter(({ flags }) => flags & IFF.LOWER_UP).map(({ index, name }) => [index, name]),
  );
  const routes = usableRoutes(now).filter(({ index = 0 }) => links.has(index));
  const main = FAR_AWAY.flatMap((far) =>
    routes.find(({ destination, prefix }) => isInNetwork(far, { address: destination, prefix })) ??
      []
  );
  const others = routes.filter(({ protocol, prefix }) =>
    prefix > 0 && (protocol === RTPROT.STATIC || protocol === RTPROT.DHCP)
  );
  const found = new Map<string, Gateway>();
  for (const route of [...main, ...others]) {
    const { gateway: address, family, index = 0 } = route;
    if (!address || found.has(`${index} ${address}`)) continue;
    const own = now.addresses.filter((one) => one.index === index && one.family === family)
      .map(({ address, prefix }) => `${address}/${prefix}`);
    const link = links.get(index) ?? "";
    const isMain = main.includes(route);
    found.set(`${index} ${address}`, { index, address, link, own, isMain });
  }
  return [...found.values()];
}

/**
 * The pause between checks while a gateway has not answered. The kernel gives up after three
 * requests, and waits five seconds before them if it already knew the host.
 */
const ANSWER_MS = 2_000;
/**
 * A gateway counts as silent after this many checks without an answer. The kernel's state `failed`
 * is rarely visible, because it asks again at once while packets are waiting.
 */
const MAX_ATTEMPTS = 6;
const REST_MS = 60_000;

/**
 * Makes the kernel probe each gateway after a change and once a minute, unless recent traffic has
 * shown that it is reachable. Reports the gateways that do not answer.
 */
export class GatewayChecks {
  #gateways: readonly Gateway[] = [];
  /** The number of consecutive checks that each gateway has not answered. The key is its JSON. */
  #attempts = new Map<string, number>();
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(
    readonly deps: {
      /**
       * Returns the kernel's state of a neighbor, and makes the kernel probe it unless it is
       * reachable.
       */
      readonly askNeighbor: (neighbor: Neighbor) => NeighborState;
      readonly onProblems: (problems: Problem[]) => void;
    },
  ) {}

  /** Checks these gateways from now on. */
  update(gateways: readonly Gateway[]): void {
    if (JSON.stringify(gateways) === JSON.stringify(this.#gateways)) return;
    this.#gateways = gateways;
    this.#check();
  }

  close(): void {
    clearTimeout(this.#timer);
  }

  #check(): void {
    this.close();
    const open = this.#gateways.flatMap((gateway) => {
      const key = JSON.stringify(gateway);
      const state = this.#ask(gateway);
      const attempts = state === "failed" ? MAX_ATTEMPTS : (this.#attempts.get(key) ?? 0) + 1;
      return state === "reachable" ? [] : [{ gateway, key, attempts }];
    });
    this.#attempts = new Map(open.map(({ key, attempts }) => [key, attempts]));
    const silent = open.filter(({ attempts }) => attempts >= MAX_ATTEMPTS);
    this.deps.onProblems(silent.map(({ gateway }) => problemOf(gateway)));
    if (this.#gateways.length === 0) return;
    this.#timer = setTimeout(() => this.#check(), open.length > 0 ? ANSWER_MS : REST_MS);
  }

  #ask(gateway: Gateway): NeighborState {
    try {
      return this.deps.askNeighbor(gateway);
    } catch {
      // The link is gone, and the next update removes its gateway.
      return "unknown";
    }
  }
}

function problemOf({ address, link, own, isMain }: Gateway): Problem {
  const protocol = address.includes(":") ? "neighbor discovery" : "ARP";
  const detail = `gateway ${address} is not responding to ${protocol} on ${link}, which has ` +
    (own.join(", ") || "no address");
  return {
    code: isMain ? "network.gatewaySilent" : "network.routeSilent",
    subject: address,
    detail,
  };
}
