import { isIP } from "node:net";

/** The key under which `docker login` saves the login for Docker Hub. */
export const DOCKER_HUB_URL = /^https:\/\/index\.docker\.io\/v1\/?$/;

/** Default port of the Kubernetes API in the suggestions of `gen config`. */
const API_PORT = 6443;

/** Host and port of a URL, not resolved or normalised. */
export interface Authority {
  readonly host: string;
  readonly port: string;
}

/**
 * Splits `scheme://host:port/…`. Scheme and port may be missing; brackets around IPv6 hosts are
 * removed.
 */
export function splitUrl(url: string): Authority & { readonly scheme: string; raw: string } {
  const [, scheme = "", rest = ""] = /^(?:([A-Za-z][A-Za-z0-9+.-]*):\/\/)?(.*)$/s.exec(url) ?? [];
  const authority = rest.replace(/[/?#].*$/s, "").replace(/^.*@/s, "");
  const bracketed = /^\[([^\]]*)\](?::([^:]*))?$/s.exec(authority);
  const colon = authority.lastIndexOf(":");
  const [host = "", port = ""] = bracketed
    ? bracketed.slice(1)
    : colon < 0
    ? [authority]
    : [authority.slice(0, colon), authority.slice(colon + 1)];
  return { scheme: scheme.toLowerCase(), raw: authority, host, port };
}

/** Whether `port` is the number of a port, or empty. */
export function isPort(port: string): boolean {
  return port === "" || (/^\d{1,5}$/.test(port) && Number(port) > 0 && Number(port) < 65_536);
}

/** Returns why a control plane endpoint is invalid, or undefined when it is valid. */
export function endpointFault(url: string): string | undefined {
  const { host, port, raw } = splitUrl(url);
  const colons = raw.split(":").length - 1;
  // A list of endpoints has several colons too, but its fault is the comma.
  if (colons > 1 && !raw.includes(",") && !(raw.includes("[") && raw.includes("]"))) {
    return "put the IPv6 address in square brackets";
  }
  if (/[\s,<>"\\^`{|}]/.test(raw) || /\[|\]/.test(host)) {
    return `the hostname in ${JSON.stringify(url)} contains an invalid character`;
  }
  if (host === "") return "the URL has no hostname";
  if (port === "") return undefined;
  if (!/^\d+$/.test(port)) return "the port is not a number";
  const number = Number(port);
  return number >= 1 && number <= 65535 ? undefined : "the port is out of range (1 to 65535)";
}

/**
 * Checks the endpoint given to `gen config`, which is stricter than validation of a file.
 * @param schemes the accepted schemes
 * @throws {TypeError} naming the missing part and a suggestion
 */
export function checkEndpoint(url: string, schemes: readonly string[] = ["https"]): void {
  const { scheme, port } = splitUrl(url);
  const hint = `\ntry: ${JSON.stringify(suggestion(url))}`;
  if (scheme === "") {
    const what = port === "" ? "https:// and a port" : "https://";
    throw new TypeError(`the cluster endpoint is missing ${what}${hint}`);
  }
  if (!schemes.includes(scheme)) {
    throw new TypeError(`the cluster endpoint must start with https://${hint}`);
  }
  const fault = endpointFault(url);
  if (fault) throw new TypeError(`invalid cluster endpoint: ${fault}`);
}

function suggestion(url: string): string {
  const { raw, port } = splitUrl(url);
  return `https://${raw}${port === "" ? `:${API_PORT}` : ""}`;
}

/**
 * Parses the value of `gen config --registry-mirror`: `<host>=<url>`.
 * @throws {TypeError} when it has another form
 */
export function parseRegistryMirror(spec: string): { host: string; url: string } {
  const at = spec.indexOf("=");
  const host = spec.slice(0, at);
  const url = spec.slice(at + 1);
  if (at < 1 || url === "") {
    throw new TypeError(`registry mirror ${JSON.stringify(spec)} must have the format HOST=URL`);
  }
  if (!url.includes("://")) {
    throw new TypeError(
      `the URL in registry mirror ${JSON.stringify(spec)} has no scheme; use ` +
        `${host}=http://${url} or ${host}=https://${url}`,
    );
  }
  return { host, url };
}

/** Whether `text` is an IPv4 or IPv6 address, without a zone. */
export function isAddress(text: string): boolean {
  return isIP(text) !== 0 && !text.includes("%");
}

/** Whether `text` is an address with a prefix length, such as `10.0.0.1/8`. */
export function isCidr(text: string): boolean {
  const [, address = "", bits = ""] = /^([^/]*)\/(\d{1,3})$/.exec(text) ?? [];
  const version = isIP(address);
  if (version === 0 || address.includes("%") || /^0\d/.test(bits)) return false;
  return Number(bits) <= (version === 4 ? 32 : 128);
}

/**
 * Whether `text` is a valid DNS name. Rejects a label that ends with a hyphen (often an empty
 * template variable) and a name with only numbers (often a mistyped address).
 */
export function isDnsName(text: string): boolean {
  return text.length <= 254 && !/-(\.|$)|^\d+(\.\d+)+\.?$/.test(text) &&
    /^[A-Za-z0-9_][A-Za-z0-9_-]{0,62}(\.[A-Za-z0-9_][A-Za-z0-9_-]{0,62})*\.?$/.test(text);
}

/** Returns a registry mirror's URL. Docker's tools accept one without scheme, which means https. */
export function mirrorUrl(endpoint: string): URL | undefined {
  const url = URL.parse(
    /^[a-z][a-z0-9+.-]*:\/\//i.test(endpoint) ? endpoint : `https://${endpoint}`,
  );
  return url && ["http:", "https:"].includes(url.protocol) && url.hostname !== "" ? url : undefined;
}
