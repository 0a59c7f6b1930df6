/** Writes `machine.registries` as a `hosts.toml` per registry for containerd. */
import { base64 } from "$lib/text/mod.ts";

/** The registry mirrors and settings in the machine configuration. */
export interface Registries {
  readonly mirrors?: Readonly<Record<string, Mirror>>;
  readonly config?: Readonly<Record<string, RegistrySettings>>;
}

interface Mirror {
  readonly endpoints: readonly string[];
  readonly skipFallback?: boolean;
}

/** The TLS and login settings of a registry host. */
export interface RegistrySettings {
  readonly tls?: {
    /** Client certificate and key for the registry in PEM. */
    readonly clientIdentity?: { readonly crt: string; readonly key: string };
    /** An additional CA to trust in PEM. */
    readonly ca?: string;
    readonly insecureSkipVerify?: boolean;
  };
  readonly auth?: {
    readonly username?: string;
    readonly password?: string;
    /** User and password in one value, base64. */
    readonly auth?: string;
    readonly identityToken?: string;
  };
}

/** A file in the directory of `hosts.toml` files. It may contain secrets. */
export interface HostsFile {
  readonly path: string;
  readonly text: string;
}

/** Matches every registry without an entry. */
const ANY = "*";
/** The directory that containerd uses for `*`. */
const ANY_DIRECTORY = "_default";

/** containerd always tries a `server` after the mirrors, unless that server cannot pull. */
const NO_FALLBACK = ['server = "https://no-fallback.invalid"', 'capabilities = ["push"]'];

/** A registry on the same machine, such as one in a pod with a node port. */
const LOCALHOST = /^(localhost|127\.[\d.]+)(:\d+)?$/;

/**
 * Names of Docker Hub in credentials. Images are named after the first, the second is its server.
 */
const DOCKER_HUB = [
  ...["docker.io", "registry-1.docker.io", "index.docker.io"],
  ...["registry.hub.docker.com", "hub.docker.com"],
];

/** Returns the files in `directory` for `registries`, and a message for each ignored setting. */
export function registryHosts(
  registries: Registries,
  directory: string,
): { files: HostsFile[]; faults: string[] } {
  const mirrors = byHost(registries.mirrors);
  const config = byHost(registries.config);
  const files: HostsFile[] = [];
  const faults: string[] = [];
  for (const [host, settings] of Object.entries(config)) {
    files.push(...certificateFiles(host, settings, directory));
    if (settings.auth?.identityToken) {
      faults.push(
        `machine.registries.config "${host}": identityToken is not supported; ` +
          `use username and password`,
      );
    }
  }
  const names = [...Object.keys(mirrors), ...Object.keys(config)];
  if (names.some((name) => DOCKER_HUB.includes(name))) names.push("docker.io");
  // Names of images rarely have the default port.
  names.push(...names.filter((name) => name.endsWith(":443")).map((name) => name.slice(0, -4)));
  for (const registry of new Set(names)) {
    const name = registry === ANY ? ANY_DIRECTORY : registry;
    const endpoints = new Map<string, URL>();
    // A registry can have settings in `config` without having mirrors of its own.
    const mirror = lookup(mirrors, registry) ?? lookup(mirrors, ANY);
    for (const [i, text] of (mirror?.value.endpoints ?? []).entries()) {
      const url = URL.parse(text.includes("://") ? text : `https://${text}`);
      // containerd rejects a file that names an endpoint twice.
      if (url && /^https?:$/.test(url.protocol)) {
        endpoints.set(addressOf(url), url);
      } else {
        const place = `machine.registries.mirrors "${mirror?.name}"`;
        faults.push(`${place}: endpoint ${i} is not a URL and is ignored`);
      }
    }
    const server = mirror?.value.skipFallback
      ? NO_FALLBACK
      : serverLines(registry, config, directory);
    const text = [...server, ...mirrorLines(endpoints, config, directory)].join("\n") + "\n";
    files.push({ path: `${directory}/${name}/hosts.toml`, text });
  }
  return { files, faults: [...new Set(faults)] };
}

/** Converts the keys to lower case, like the host names in image names and URLs. */
function byHost<T>(entries: Readonly<Record<string, T>> = {}): Readonly<Record<string, T>> {
  return Object.fromEntries(
    Object.entries(entries).map(([host, one]) => [host.toLowerCase(), one]),
  );
}

/**
 * Returns the URL of an endpoint without login and trailing slashes, since containerd may append
 * `/v2`.
 */
function addressOf({ protocol, host, pathname }: URL): string {
  return `${protocol}//${host}${pathname.replace(/\/+$/, "")}`;
}

/** Returns the entry for a registry under any of its names: with its default port, or an alias. */
function lookup<T>(
  entries: Readonly<Record<string, T>>,
  host: string,
): { readonly name: string; readonly value: T } | undefined {
  const aliases = DOCKER_HUB.includes(host) ? DOCKER_HUB : [];
  const name = [host, `${host}:443`, `${host}:80`, ...aliases].find((name) =>
    Object.hasOwn(entries, name)
  );
  return name === undefined ? undefined : { name, value: entries[name]! };
}

function serverLines(
  registry: string,
  config: Readonly<Record<string, RegistrySettings>>,
  directory: string,
): string[] {
  if (registry === ANY) return [];
  const own = lookup(config, registry);
  return [
    // containerd uses http for registries on this machine, unless a server is set.
    ...LOCALHOST.test(registry) ? [] : [`server = ${quoted(`https://${serverOf(registry)}`)}`],
    ...own ? settingLines(own.name, own.value, directory) : [],
    ...own ? headerLines("header", own.value) : [],
  ];
}

function mirrorLines(
  endpoints: ReadonlyMap<string, URL>,
  config: Readonly<Record<string, RegistrySettings>>,
  directory: string,
): string[] {
  const lines: string[] = [];
  for (const [endpoint, url] of endpoints) {
    const settings = lookup(config, url.host);
    lines.push("", `[host.${quoted(endpoint)}]`, 'capabilities = ["pull", "resolve"]');
    // A mirror with a path is the root of the registry API, including its version.
    if (/[^/]/.test(url.pathname)) lines.push("override_path = true");
    if (settings) lines.push(...settingLines(settings.name, settings.value, directory));
    const login = settings?.value.auth ? settings.value : loginIn(url);
    lines.push(...headerLines(`host.${quoted(endpoint)}.header`, login));
  }
  return lines;
}

/**
 * Returns the host name of a registry's server. It differs from the registry's name for docker.io.
 */
function serverOf(registry: string): string {
  return registry === "docker.io" ? "registry-1.docker.io" : registry;
}

function settingLines(host: string, { tls }: RegistrySettings, directory: string): string[] {
  const lines: string[] = [];
  const path = (name: string) => quoted(certificatePath(directory, host, name));
  if (tls?.ca) lines.push(`ca = ${path("ca.crt")}`);
  if (tls?.clientIdentity?.crt && tls.clientIdentity.key) {
    lines.push(`client = [[${path("client.crt")}, ${path("client.key")}]]`);
  }
  if (tls?.insecureSkipVerify) lines.push("skip_verify = true");
  return lines;
}

/** Returns the login in a URL such as `https://user:password@mirror.example`. */
function loginIn({ username, password }: URL): RegistrySettings {
  return { auth: { username: decoded(username), password: decoded(password) } };
}

function decoded(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    // A single percent sign.
    return text;
  }
}

/** Returns the login as a header. containerd sends it to this host and to its token server. */
function headerLines(table: string, { auth }: RegistrySettings): string[] {
  // Empty values mean that there is no login, as for containerd 1.
  const login = auth?.auth?.replace(/\s+/g, "") ||
    (auth?.username ? base64(`${auth.username}:${auth.password ?? ""}`) : "");
  return login === "" ? [] : [`[${table}]`, `Authorization = ${quoted(`Basic ${login}`)}`];
}

function certificateFiles(
  host: string,
  { tls }: RegistrySettings,
  directory: string,
): HostsFile[] {
  const file = (name: string, text: string | undefined) =>
    text ? [{ path: certificatePath(directory, host, name), text }] : [];
  return [
    ...file("ca.crt", tls?.ca),
    ...file("client.crt", tls?.clientIdentity?.crt),
    ...file("client.key", tls?.clientIdentity?.key),
  ];
}

function certificatePath(directory: string, host: string, name: string): string {
  return `${directory}/${host === ANY ? ANY_DIRECTORY : host}/${name}`;
}

/** Formats a TOML string. TOML supports all escapes of JSON. */
function quoted(text: string): string {
  return JSON.stringify(text);
}
