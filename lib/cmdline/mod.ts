/**
 * The kernel command line: its syntax, the arguments that Talos supports, and the defaults.
 *
 * ```ts
 * import { hostname, KernelCmdline, panicSeconds } from "$lib/cmdline/mod.ts";
 *
 * const cmdline = KernelCmdline.parse('panic=10 talos.hostname=node-a dyndbg="file drm.c +p"');
 * if (panicSeconds(cmdline) !== 10) throw new Error("panic");
 * if (hostname(cmdline) !== "node-a") throw new Error("hostname");
 * ```
 *
 * @module
 */
import { canonicalIp, classPrefix, maskPrefix, parseIpv4 } from "$lib/codec/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

export interface CmdlineArgument {
  readonly key: string;
  readonly value?: string;
}

/** The arguments of a kernel command line in order, including repeated keys. */
export class KernelCmdline {
  constructor(readonly args: readonly CmdlineArgument[]) {}

  /**
   * Parses a command line like the kernel. Blanks separate arguments unless they are in double
   * quotes. Arguments after `--` belong to init. Never throws: a missing closing quote is added
   * at the end.
   */
  static parse(line: string): KernelCmdline {
    const args: CmdlineArgument[] = [];
    for (const word of words(line)) {
      if (word === "--") break;
      args.push(argument(word));
    }
    return new KernelCmdline(args);
  }

  /** Whether `key` is present, with or without a value. */
  has(key: string): boolean {
    return this.args.some((arg) => arg.key === key);
  }

  /** Returns all values of `key` in order. A key without `=` has an empty value. */
  all(key: string): string[] {
    return this.args.filter((arg) => arg.key === key).map((arg) => arg.value ?? "");
  }

  first(key: string): string | undefined {
    return this.all(key)[0];
  }

  /** Returns the last value of `key`, which is the one that the kernel uses. */
  last(key: string): string | undefined {
    return this.all(key).at(-1);
  }

  /** Returns the items of `key`, given as repeated arguments or separated by commas. */
  list(key: string): string[] {
    return this.all(key).flatMap((value) => value.split(",")).filter((item) => item !== "");
  }

  /** Formats the command line with quotes where necessary. It parses to the same arguments. */
  toString(): string {
    return this.args.map(formatArgument).join(" ");
  }
}

const BLANK = /[ \t\n\r\v\f\0]/;

/** Splits a line at blanks outside of double quotes, and keeps the quotes. */
function* words(line: string): Generator<string> {
  let word = "";
  let quoted = false;
  for (const char of line) {
    if (char === '"') quoted = !quoted;
    if (!quoted && BLANK.test(char)) {
      if (word !== "") yield word;
      word = "";
    } else word += char;
  }
  if (word !== "") yield word;
}

/**
 * Parses one argument. The kernel removes quotes around a whole argument or value, and keeps
 * others.
 */
function argument(word: string): CmdlineArgument {
  const bare = unquote(word);
  const at = bare.indexOf("=");
  if (at <= 0) return { key: bare };
  const value = bare.slice(at + 1);
  return { key: bare.slice(0, at), value: word.startsWith('"') ? value : unquote(value) };
}

function unquote(text: string): string {
  if (!text.startsWith('"')) return text;
  return text.endsWith('"') && text.length > 1 ? text.slice(1, -1) : text.slice(1);
}

function formatArgument({ key, value }: CmdlineArgument): string {
  if (value === undefined) return BLANK.test(key) ? `"${key}"` : key;
  return BLANK.test(key) ? `"${key}=${value}"` : `${key}=${quote(value)}`;
}

function quote(value: string): string {
  return BLANK.test(value) ? `"${value}"` : value;
}

/**
 * Returns the network interfaces that Talos must not configure
 * (`talos.network.interface.ignore`).
 */
export function ignoredInterfaces(cmdline: KernelCmdline): string[] {
  return [...new Set(cmdline.list("talos.network.interface.ignore"))];
}

/**
 * Returns the seconds between a panic and the reboot (`panic=`). 0: never, negative: immediately.
 * Returns undefined when the argument is missing or invalid.
 */
export function panicSeconds(cmdline: KernelCmdline): number | undefined {
  const text = cmdline.last("panic");
  return text !== undefined && /^-?\d{1,9}$/.test(text) ? Number(text) : undefined;
}

/**
 * Returns the source of the machine configuration (`talos.config`): a URL, `metal-iso` or `none`.
 */
export function talosConfigUrl(cmdline: KernelCmdline): string | undefined {
  return cmdline.last("talos.config") || undefined;
}

/** Returns the source of the configuration if it is a URL. */
export function configUrl(source: string | undefined): string | undefined {
  return source === "none" || source === "metal-iso" ? undefined : source;
}

/** Matches the URL in `talos.config=URL` and in `ds=nocloud;s=URL`, even if it is cut short. */
export const CONFIG_URL_VALUE =
  /(?<=talos\.config="?)[!#-~]+|(?<=ds="?nocloud[!#-~]{0,512}(?<=;(?:s|seedfrom)=))[!#-:<-~]+/g;

/** Returns the URLs in kernel arguments, or in a text with some, that hand out a configuration. */
export function configUrlsIn(text: string): string[] {
  return (text.match(CONFIG_URL_VALUE) ?? []).filter((value) => value.includes("/"));
}

/** The valid `talos.platform` values for a machine: `metal`, and each cloud in `$lib/platform`. */
export const PLATFORM_NAMES: readonly string[] = [
  "metal",
  "aws",
  "azure",
  "digital-ocean",
  "gcp",
  "hcloud",
  "nocloud",
  "openstack",
  "vmware",
];

/** Returns the platform of the node (`talos.platform`). */
export function platform(cmdline: KernelCmdline): string | undefined {
  return cmdline.last("talos.platform") || undefined;
}

/** Returns the board in `talos.board`. Later arguments cannot change it. */
export function boardName(cmdline: KernelCmdline): string | undefined {
  const name = cmdline.first("talos.board");
  return name === "none" ? undefined : name || undefined;
}

/** Returns the host name in `talos.hostname`. */
export function hostname(cmdline: KernelCmdline): string | undefined {
  return cmdline.last("talos.hostname") || undefined;
}

/**
 * Returns the final action of a shutdown: `halt` for `talos.shutdown=halt`, otherwise `poweroff`.
 */
export function shutdownMode(cmdline: KernelCmdline): "halt" | "poweroff" {
  return cmdline.last("talos.shutdown") === "halt" ? "halt" : "poweroff";
}

/** Arguments that depend on the installation. */
export interface ArgumentOptions {
  /** `talos.platform`. */
  readonly platform?: string;
  /** `talos.board`. */
  readonly board?: string | undefined;
  /** `talos.config`. */
  readonly config?: string;
  /** Consoles, the main one last, such as `["tty0", "ttyS0"]`. */
  readonly consoles?: readonly string[];
}

/** Arguments for hardening (required to boot), devices, logging and the IMA policy. */
const INSTALLED = [
  "init_on_alloc=1",
  "slab_nomerge=",
  "pti=on",
  "consoleblank=0",
  "nvme_core.io_timeout=4294967295",
  "memhp_default_state=online",
  "random.trust_cpu=on",
  "printk.devkmsg=on",
  "ima_template=ima-ng",
  "ima_appraise=fix",
  "ima_hash=sha512",
] as const;

const SIGNED_MODULES_ONLY = "module.sig_enforce=1";

/** Reboot after a panic instead of hanging, and load only signed modules. */
const FAIL_SAFE = [
  "panic=10",
  "oops=panic",
  // For a CPU that hangs before the watchdog runs. cmd/init then turns this off.
  "sysctl.kernel.panic_on_rcu_stall=1",
  SIGNED_MODULES_ONLY,
] as const;

/** Returns the kernel arguments of every installed release. */
export function defaultArguments(options: ArgumentOptions = {}): string[] {
  const { platform, board, config, consoles = [] } = options;
  return [
    ...INSTALLED,
    ...FAIL_SAFE,
    ...(platform === undefined ? [] : [`talos.platform=${platform}`]),
    ...(board === undefined ? [] : [`talos.board=${board}`]),
    ...(config === undefined ? [] : [`talos.config=${config}`]),
    ...consoles.map((console) => `console=${console}`),
  ];
}

/**
 * Returns the arguments with which the image of a manifest boots. An image with unsigned modules
 * loads these first, and then enforces signatures itself.
 */
export function argumentsForImage(
  { ownModules = [] }: { readonly ownModules?: readonly string[] },
  args: readonly string[],
): readonly string[] {
  return ownModules.length > 0 ? args.filter((argument) => argument !== SIGNED_MODULES_ONLY) : args;
}

/** The ten fields of `ip=`. Empty fields, `0.0.0.0` and `::` are undefined. */
export interface IpArgument {
  readonly client?: string;
  readonly server?: string;
  readonly gateway?: string;
  /** Prefix length from the netmask. Default: by the class of an IPv4 address, and 64 for IPv6. */
  readonly prefix?: number;
  readonly hostname?: string;
  readonly device?: string;
  /** `off`, `none`, `on`, `any`, `dhcp`, `dhcp6`, `bootp`, `rarp` or `both`. */
  readonly autoconf?: string;
  /** The given values of `dns0` and `dns1`. */
  readonly dns: readonly string[];
  readonly ntp?: string;
  /** Only in the short form of dracut. */
  readonly mtu?: number;
}

const IPV6_PREFIX = 64;
const AUTOCONF = ["off", "none", "on", "any", "dhcp", "dhcp6", "bootp", "rarp", "both"];

/** Parses all `ip=` arguments. `faults` describes those that are invalid. */
export function ipArguments(
  cmdline: KernelCmdline,
): { readonly valid: readonly IpArgument[]; readonly faults: readonly string[] } {
  const valid: IpArgument[] = [];
  const faults: string[] = [];
  for (const text of cmdline.all("ip").filter((text) => text !== "")) {
    try {
      valid.push(ipArgument(text));
    } catch (error) {
      faults.push(messageOf(error));
    }
  }
  return { valid, faults };
}

/**
 * Parses the value of an `ip=` argument:
 * `<client>:<server>:<gateway>:<netmask>:<hostname>:<device>:<autoconf>:<dns0>:<dns1>:<ntp0>`,
 * `<device>:<autoconf>[:<mtu>]` or `<autoconf>`. IPv6 addresses are in square brackets, with a
 * prefix length as netmask.
 *
 * @throws {SyntaxError} naming a field with an invalid address, netmask or method
 */
export function ipArgument(text: string): IpArgument {
  if (!text.includes(":")) return { ...optional("autoconf", autoconf(text)), dns: [] };
  // A colon in brackets is part of an IPv6 address.
  const fields = text.split(/:(?![^[\]]*\])/);
  if (AUTOCONF.includes(fields[1] ?? "")) return shortForm(fields);
  const client = address("client-ip", fields[0]);
  return {
    ...optional("client", client),
    ...optional("server", address("server-ip", fields[1])),
    ...optional("gateway", address("gw-ip", fields[2])),
    ...optional("prefix", prefix(fields[3], client) ?? defaultPrefix(client)),
    ...optional("hostname", fields[4] || undefined),
    ...optional("device", fields[5] || undefined),
    ...optional("autoconf", autoconf(fields[6] ?? "", client)),
    dns: [address("dns0-ip", fields[7]), address("dns1-ip", fields[8])].filter((dns) =>
      dns !== undefined
    ),
    ...optional("ntp", address("ntp0-ip", fields[9])),
  };
}

/** `<device>:<autoconf>[:<mtu>]`, as in dracut. */
function shortForm([device, autoconf, mtu = "", ...rest]: readonly string[]): IpArgument {
  if (!/^\d{0,5}$/.test(mtu)) throw fault("mtu", mtu);
  if (rest.length > 0) throw fault("macaddr", rest.join(":"));
  return {
    ...optional("device", device || undefined),
    ...optional("autoconf", autoconf),
    ...optional("mtu", Number(mtu) || undefined),
    dns: [],
  };
}

function optional<K extends string, V>(key: K, value: V | undefined): { [P in K]?: V } {
  return value === undefined ? {} : { [key]: value } as { [P in K]?: V };
}

/**
 * Returns the method of `ip=`. With an address it has no effect, so an unknown one is left out:
 * users write "static", which the kernel does not know.
 */
function autoconf(text: string, client?: string): string | undefined {
  if (text === "" || (client !== undefined && !AUTOCONF.includes(text))) return undefined;
  if (!AUTOCONF.includes(text)) throw fault("autoconf", text);
  return text;
}

function address(field: string, text: string | undefined): string | undefined {
  const bare = /^\[(.*:.*)\]$/.exec(text ?? "")?.[1] ?? text;
  if (bare === undefined || bare === "" || bare === "0.0.0.0" || bare === "::") return undefined;
  // A colon without brackets would have separated fields.
  return parsed(field, text ?? "", () => canonicalIp(bare));
}

function prefix(text: string | undefined, client: string | undefined): number | undefined {
  if (text === undefined || text === "" || text === "0.0.0.0") return undefined;
  const bits = client?.includes(":") ? 128 : 32;
  if (/^\d{1,3}$/.test(text) && Number(text) <= bits) return Number(text);
  return parsed("netmask", text, () => maskPrefix(parseIpv4(text)));
}

/** Returns the kernel's default for IPv4 and the usual one for IPv6. */
function defaultPrefix(client: string | undefined): number | undefined {
  if (client === undefined) return undefined;
  if (client.includes(":")) return IPV6_PREFIX;
  return classPrefix(client);
}

/**
 * Calls `parse`.
 * @throws {SyntaxError} naming the field when it fails
 */
function parsed<T>(field: string, text: string, parse: () => T): T {
  try {
    return parse();
  } catch {
    throw fault(field, text);
  }
}

function fault(field: string, text: string): SyntaxError {
  return new SyntaxError(`Cannot read ${field} of kernel argument ip: ${JSON.stringify(text)}`);
}

/**
 * Arguments for a machine that QEMU emulates.
 *
 * `pti=auto` on amd64 and `kpti=0` on arm64 disable page table isolation, which the emulated CPUs
 * do not need, and which makes system calls many times slower. `tsc=nowatchdog` keeps the TSC as
 * the clock: on a busy host, the kernel would consider it unstable and use the HPET, which is a
 * slow emulated device. `highres=off` limits timers to 250 Hz: Go programs sleep for 20 µs
 * thousands of times per second, and each context switch is expensive. Kubernetes starts in 150
 * instead of 210 seconds with it. Without `init_on_free=0`, the flavor `hardened` would first clear
 * all memory, which takes seconds.
 */
export const EMULATED_ARGUMENTS: readonly string[] = [
  "init_on_free=0",
  "pti=auto",
  "kpti=0",
  "tsc=nowatchdog",
  "highres=off",
];

/**
 * Names an address at which a local virtual machine reaches its host's loopback interface. It can
 * be repeated, and can also be in the SMBIOS SKU number, which works with any boot medium.
 */
export const HOST_ALIAS = "talos.host_alias";
