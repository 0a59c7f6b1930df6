/** Checks that the default gateways answer ARP or neighbor discovery. */
import { IFF, type Neighbor, type NeighborState, RT_TABLE } from "$lib/codec/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import type { KernelNetwork } from "./reconcile.ts";

/** A default gateway, with the name and the addresses of its link. */
export interface Gateway extends Neighbor {
  readonly link: string;
  readonly own: readonly string[];
}

/** Returns the gateway that the kernel prefers for each address family. */
export function defaultGateways({ links, routes, addresses }: KernelNetwork): Gateway[] {
  const families = new Set<number>();
  return routes.filter(({ prefix, table }) => prefix === 0 && table === RT_TABLE.MAIN)
    .toSorted((a, b) => (a.metric ?? 0) - (b.metric ?? 0))
    .flatMap(({ family, gateway, index }) => {
      const link = links.find((one) => one.index === index);
      if (!link || (link.flags & IFF.LOWER_UP) === 0 || families.has(family)) return [];
      families.add(family);
      const own = addresses.filter((one) => one.index === index && one.family === family)
        .map(({ address, prefix }) => `${address}/${prefix}`);
      return gateway ? [{ index: link.index, address: gateway, link: link.name, own }] : [];
    });
}

/** The kernel gives up after three requests, and waits five seconds first if it knew the host. */
const ANSWER_MS = 2_000;
/** While packets wait for a silent host the kernel asks again at once, and hardly shows a failure. */
const MAX_ATTEMPTS = 6;
const REST_MS = 60_000;

/** Lets the kernel ask each gateway after a change and once a minute, unless it is in use anyway. */
export class GatewayChecks {
  #gateways: readonly Gateway[] = [];
  /** How often each gateway, as JSON, was not reachable in a row. */
  #attempts = new Map<string, number>();
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(
    readonly deps: {
      /** Returns what the kernel knows, and lets it ask the host unless that is reachable. */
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
      const [key, state] = [JSON.stringify(gateway), this.#ask(gateway)];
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

function problemOf({ address, link, own }: Gateway): Problem {
  const protocol = address.includes(":") ? "neighbor discovery" : "ARP";
  const detail = `the gateway ${address} does not answer ${protocol} on ${link}, which has ` +
    (own.join(", ") || "no address");
  return { code: "network.gatewaySilent", subject: address, detail };
}
