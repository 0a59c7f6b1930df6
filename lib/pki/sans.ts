/** The subject alternative names of a certificate. */
import { isIP } from "node:net";
import { formatIp, parseIp } from "$lib/codec/mod.ts";

/** The addresses and names that a certificate is valid for. */
export interface Sans {
  readonly ips: readonly string[];
  readonly dns: readonly string[];
}

export const NO_SANS: Sans = { ips: [], dns: [] };

const DNS_NAME = /^(?:\*\.)?(?!-)[A-Za-z0-9_-]{1,63}(?<!-)(?:\.(?!-)[A-Za-z0-9_-]{1,63}(?<!-))*$/;

/**
 * Sorts a mixed list such as `machine.certSANs` into addresses and names. Removes brackets of
 * IPv6 addresses, zones, trailing dots and duplicates.
 * @throws {RangeError} on anything else
 */
export function sans(names: Iterable<string>): Sans {
  const ips = new Set<string>();
  const dns = new Set<string>();
  for (const raw of names) {
    const name = raw.trim().replace(/^\[(.*)\]$/, "$1").replace(/%.*$/, "").replace(/\.$/, "");
    if (isIP(name)) ips.add(canonicalAddress(name));
    else dns.add(canonicalDnsName(name, raw));
  }
  return { ips: [...ips], dns: [...dns] };
}

/**
 * Returns the names of a signing request in canonical form. Unlike `sans`, this repairs nothing:
 * a client could interpret a malformed name differently from the code that checked it.
 *
 * @throws {RangeError} on an address or a DNS name that is not well-formed
 */
export function requestedSans({ ips, dns }: Sans): Sans {
  for (const ip of ips) if (!isIP(ip) || ip.includes("%")) throw unusable(ip);
  return {
    ips: [...new Set(ips.map(canonicalAddress))],
    dns: [...new Set(dns.map((name) => canonicalDnsName(name)))],
  };
}

/** Returns an address as TLS clients compare it: they treat `::ffff:10.5.0.2` as `10.5.0.2`. */
export function canonicalAddress(text: string): string {
  const bytes = parseIp(text);
  const isMapped = bytes.length === 16 && bytes[10] === 0xff && bytes[11] === 0xff &&
    bytes.subarray(0, 10).every((byte) => byte === 0);
  return formatIp(isMapped ? bytes.subarray(12) : bytes);
}

function canonicalDnsName(name: string, shown = name): string {
  if (!DNS_NAME.test(name) || name.length > 253) throw unusable(shown);
  return name.toLowerCase();
}

function unusable(name: string): RangeError {
  return new RangeError(
    `Cannot use name ${JSON.stringify(name)} in a certificate: not an IP address or DNS name`,
  );
}

/**
 * Whether a certificate for `names` is valid for the address or host name. `*.` matches one
 * label.
 */
export function covers(names: Sans, name: string): boolean {
  const wanted = name.replace(/^\[(.*)\]$/, "$1");
  if (isIP(wanted)) {
    return names.ips.some((ip) => canonicalAddress(ip) === canonicalAddress(wanted));
  }
  const host = wanted.toLowerCase().replace(/\.$/, "");
  return names.dns.some((pattern) => {
    const known = pattern.toLowerCase();
    return known === host ||
      (known.startsWith("*.") && host.slice(host.indexOf(".")) === known.slice(1));
  });
}
