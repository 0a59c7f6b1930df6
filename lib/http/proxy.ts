/**
 * Chooses the proxy for a server by the variables `https_proxy`, `http_proxy`, `all_proxy` and
 * `no_proxy`.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { proxyFor } from "$lib/http/proxy.ts";
 *
 * const env = { https_proxy: "proxy:3128", no_proxy: "10.0.0.0/8" };
 * assert.equal(proxyFor(new URL("https://10.0.0.7"), env), undefined);
 * assert.equal(proxyFor(new URL("https://registry.k8s.io"), env), "http://proxy:3128");
 * ```
 *
 * @module
 */
import { isIP } from "node:net";
import { canonicalIp, isInNetwork, parseCidr } from "$lib/codec/mod.ts";

/** Programs written in Go never use a proxy for these, so users do not list them. */
export const LOOPBACK = ["localhost", "127.0.0.0/8", "::1"];

/**
 * Returns the URL of a proxy with percent-encoded credentials. Go programs reject some characters
 * of passwords, and the backslash after a Windows domain.
 */
export function proxyUrl(given: string): string {
  // Go programs also reject the line break at the end of a block of text in YAML.
  const text = given.trim();
  const [, scheme = "", login, server] = /^(\w+:\/\/)?(.*)@(.*)$/s.exec(text) ?? [];
  if (login === undefined) return text;
  const encoded = login.replace(/%(?![0-9a-f]{2})|[^\w.~!$&'()*+,;=:%-]/giu, encodeURIComponent);
  return `${scheme}${encoded}@${server}`;
}

/**
 * Splits `no_proxy` into entries that Go programs understand. Also accepts spaces and semicolons as
 * separators, addresses in brackets, and networks such as `10.8.*` from Windows settings.
 */
export function exceptionsIn(text: string = ""): string[] {
  return text.split(/[\s,;]+/).map((name) => {
    const [, start] = /^((?:\d{1,3}\.){1,3})\*(?:\.\*)*$/.exec(name) ?? [];
    if (start === undefined) return name.replace(/^\[([^\]]*)\]$/, "$1");
    const bytes = start.split(".").slice(0, -1);
    return `${[...bytes, 0, 0, 0].slice(0, 4).join(".")}/${8 * bytes.length}`;
  });
}

/**
 * Returns the URL of the proxy for `url`. Entries of `no_proxy` have the same meaning as in Go
 * programs.
 */
export function proxyFor(
  url: URL,
  env: Readonly<Record<string, string | undefined>>,
): string | undefined {
  const value = (name: string) => env[name.toUpperCase()] || env[name] || undefined;
  const proxy = value(`${url.protocol.slice(0, -1)}_proxy`) ?? value("all_proxy");
  if (proxy === undefined) return undefined;
  const host = url.hostname.replace(/^\[|\]$/g, "");
  const port = url.port || (url.protocol === "https:" ? "443" : "80");
  const exceptions = [...LOOPBACK, ...exceptionsIn(value("no_proxy"))];
  if (exceptions.some((exception) => isExcepted(exception, host, port))) return undefined;
  return proxyUrl(proxy.includes("://") ? proxy : `http://${proxy}`);
}

function isExcepted(exception: string, host: string, port: string): boolean {
  if (exception === "") return false;
  if (exception === "*") return true;
  if (exception.includes("/")) {
    const network = isIP(host) ? parseNetwork(exception) : undefined;
    return network !== undefined && isInNetwork(host, network);
  }
  // An IPv6 address without brackets has no port.
  const withPort = isIP(exception) ? null : /^\[?(.*?)\]?:(\d+)$/.exec(exception);
  const [, name = exception, onlyPort] = withPort ?? [];
  if (onlyPort !== undefined && onlyPort !== port) return false;
  if (isIP(name)) return isIP(host) !== 0 && canonicalIp(name) === canonicalIp(host);
  const domain = name.toLowerCase().replace(/^\*?\./, "");
  return host.toLowerCase().endsWith(`.${domain}`) ||
    (!/^\*?\./.test(name) && host.toLowerCase() === domain);
}

function parseNetwork(text: string): ReturnType<typeof parseCidr> | undefined {
  try {
    return parseCidr(text);
  } catch {
    return undefined;
  }
}
