/** The names and addresses at which a control plane publishes its servers. */
import type { MachineConfig } from "$lib/config/mod.ts";
import { sans } from "$lib/pki/mod.ts";
import { sharedAddressesOf } from "../../config/cluster_network.ts";
import type { HostNames } from "../../identity/names.ts";

/** Returns the names and addresses of this machine's API server, without those of the cluster. */
export function advertisedApiNames(
  config: MachineConfig | undefined,
  { hostname, addresses }: HostNames,
  domain = "",
): string[] {
  const flags = config?.cluster.apiServer?.extraArgs ?? {};
  const external = flags["external-hostname"] ?? "";
  return [
    ...addresses,
    ...sharedAddressesOf(config),
    hostname,
    ...domain === "" ? [] : [`${hostname}.${domain}`],
    flags["advertise-address"] ?? "",
    // The value can have a port, or be an IPv6 address without brackets.
    urlHost(`https://${external}`) || external,
  ].filter(fitsCertificate);
}

/** Returns the hosts that the user's flags make etcd advertise, such as the address of a NAT. */
export function advertisedEtcdNames(config: MachineConfig | undefined): string[] {
  const flags = config?.cluster.etcd?.extraArgs ?? {};
  return ["advertise-client-urls", "initial-advertise-peer-urls"]
    .flatMap((flag) => flags[flag]?.split(",") ?? [])
    .map(urlHost)
    .filter(fitsCertificate);
}

function urlHost(url: string): string {
  return URL.parse(url)?.hostname ?? "";
}

/** A malformed name, for example from DHCP, must not leave a server without a certificate. */
function fitsCertificate(name: string): boolean {
  try {
    sans([name]);
    return true;
  } catch {
    return false;
  }
}
