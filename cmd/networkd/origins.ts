/** Tracks where each network value comes from, so that a remedy can say where to correct it. */
import type { Problem } from "$lib/problems/mod.ts";
import type { InterfaceConfig } from "./interface_config.ts";

/** The origins other than the configuration, with the words that remedies use for them. */
export const PLACES = {
  kernel: "in the kernel arguments",
  platform: "in the metadata of the platform",
  dhcp: "on the DHCP server",
  router: "on the router that announces it",
} as const;

export type Origin = keyof typeof PLACES;

/**
 * The origin of each address, interface name or fault text. Values that come from the configuration
 * have no entry.
 */
export type Origins = ReadonlyMap<string, Origin>;

/** Returns the values of interfaces that a problem can have as its subject. */
export function subjectsIn(interfaces: readonly InterfaceConfig[]): string[] {
  return interfaces.flatMap((entry) => [
    entry.interface,
    ...entry.addresses.map(({ address }) => address),
    ...entry.routes.map(({ gateway }) => gateway),
  ]);
}

const ACTIONS: { readonly [code in Problem["code"]]?: string } = {
  "network.gatewaySilent": "check the gateway and the address",
  "network.routeSilent": "start it, or correct the route",
  "network.addressConflict": "change it there, or",
  "network.noInterface": "correct its name",
  "dns.serverSilent": "start it, or remove it",
  "dns.noAnswer": "check the gateway, and the name servers",
};

/** Returns a problem with the remedy for a value that is not from the configuration. */
export function withOrigin(problem: Problem, origin: Origin | undefined): Problem {
  const action = ACTIONS[problem.code];
  return action && origin ? { ...problem, remedy: `${action} ${PLACES[origin]}` } : problem;
}

/** Returns one problem for the ignored values of each origin. */
export function ignoredProblems(lines: readonly string[], origins: Origins): Problem[] {
  return [...Map.groupBy(new Set(lines), (line) => origins.get(line))].map(([origin, some]) => ({
    code: "network.ignoredValue",
    subject: origin ?? "",
    detail: some.join("; "),
    ...origin && { remedy: `correct it ${PLACES[origin]}` },
  }));
}
