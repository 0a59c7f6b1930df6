/**
 * The registry on this host: its process, its certificate, and the settings with which nodes use
 * it.
 */
import { join } from "node:path";
import { pollUntil } from "$lib/clock/mod.ts";
import { exclusively } from "$lib/files/host_cache.ts";
import { createCa, hoursMs, inspectCertificate, issueServerLeaf, sans } from "$lib/pki/mod.ts";
import { freePort } from "$lib/ports/mod.ts";
import { endProcess, startedAt } from "$lib/process/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import type { BuiltImage } from "../oci/build.ts";
import { OciLayout } from "../oci/image.ts";
import { ROOT } from "../paths.ts";
import { hostsOf, RegistryClient } from "./client.ts";

export interface LocalRegistry {
  /** `https://127.0.0.1:<port>` */
  readonly endpoint: string;
  readonly port: number;
  /** CA of its certificate, as PEM. */
  readonly ca: string;
}

const COMMAND = [
  ...[Deno.execPath(), "run", "-A", "--quiet", "--config", join(ROOT, "deno.json")],
  join(ROOT, "mkimage", "registry", "process.ts"),
];
const START_MS = 60_000;
const POLL_MS = 100;

/**
 * Returns the read-only registry whose files are in `directory`. Starts it if it is not running.
 */
export async function localRegistry(directory: string): Promise<LocalRegistry> {
  return await exclusively(join(directory, "lock"), () => startOnce(directory));
}

async function startOnce(directory: string): Promise<LocalRegistry> {
  await Deno.mkdir(join(directory, "data"), { recursive: true, mode: 0o700 });
  const ca = await registryAuthority(directory, new Date());
  const port = await portOf(directory);
  const registry = { endpoint: `https://127.0.0.1:${port}`, port, ca };
  const config = join(directory, "config.json");
  const [data, cert, key] = ["data", TLS.crt, TLS.key].map((name) => join(directory, name));
  const settings = JSON.stringify({ port, data, cert, key });
  const running = await runningPid(directory);
  if (running !== undefined) {
    // The user may have deleted the directory while the registry was running.
    const isCurrent = await Deno.readTextFile(config).catch(() => "") === settings;
    if (isCurrent && await answers(registry)) return registry;
    const started = await startedAt(running);
    const process = started && { role: "the registry", pid: running, started };
    if (process) await endProcess(process, Infinity);
  }
  if (!isFree(port)) {
    throw new Error(
      `Cannot start the registry: port ${port} on 127.0.0.1 is in use. Stop the process that ` +
        `uses it, or remove "${join(directory, "port")}" to pick a new port (existing clusters ` +
        "will still use the old one)",
    );
  }
  await Deno.writeTextFile(config, settings);
  const pid = await startDetached([...COMMAND, "serve", config], join(directory, "registry.log"));
  const isSettled = async () => await answers(registry) || await startedAt(pid) === undefined;
  await pollUntil(isSettled, { pauseMs: POLL_MS, limitMs: START_MS });
  if (await answers(registry)) return registry;
  const log = await Deno.readTextFile(join(directory, "registry.log")).catch(() => "");
  throw new Error(`Cannot start the registry: ${log.split("\n")[0] || "its log is empty"}`);
}

/** Adds images to the registry whose files are in `directory`, unless it has them. */
export async function storeImages(
  directory: string,
  images: readonly BuiltImage[],
  say: (line: string) => void,
): Promise<void> {
  const store = new OciLayout(join(directory, "data"));
  await exclusively(join(store.directory, "lock"), async () => {
    for (const { name, layout, manifest } of images) {
      // A mirror has one image for a repository and a tag, whatever its host.
      const stored = name.replace(/^[^/]+/, "localhost");
      if ((await store.find(stored))?.digest === manifest.digest) continue;
      say(`${name}: storing`);
      await store.link(stored, layout, manifest);
    }
  });
}

/** Stops the registry with its files in `directory`. Keeps its images. */
export async function stopRegistry(directory: string): Promise<boolean> {
  const pid = await runningPid(directory);
  if (pid === undefined) return false;
  Deno.kill(pid, "SIGTERM");
  return true;
}

/**
 * Returns the port of the registry. It stays the same, because running nodes have it in their
 * configuration.
 */
async function portOf(directory: string): Promise<number> {
  const file = join(directory, "port");
  const known = Number(await Deno.readTextFile(file).catch(() => ""));
  if (known > 0) return known;
  const port = freePort();
  await Deno.writeTextFile(file, `${port}\n`);
  return port;
}

function isFree(port: number): boolean {
  try {
    Deno.listen({ hostname: "127.0.0.1", port }).close();
    return true;
  } catch (error) {
    if (error instanceof Deno.errors.AddrInUse) return false;
    throw error;
  }
}

async function answers({ endpoint, ca }: LocalRegistry): Promise<boolean> {
  using client = new RegistryClient(endpoint, ca);
  return await client.answers();
}

/**
 * Returns the PID of the registry, or undefined if it is not running. Searches for its command line
 * instead of a file with the PID, which is missing if the start was interrupted or the disk was
 * full.
 */
async function runningPid(directory: string): Promise<number | undefined> {
  // This also finds the process of another working copy.
  const wanted = ["", "serve", join(directory, "config.json"), ""].join("\0");
  // Only Linux has this directory.
  const entries = await Array.fromAsync(Deno.readDir("/proc")).catch(() => []);
  for (const { name } of entries) {
    if (!/^\d+$/.test(name)) continue;
    const commandLine = await Deno.readTextFile(`/proc/${name}/cmdline`).catch(() => "");
    if (commandLine.endsWith(wanted)) return Number(name);
  }
  return undefined;
}

/**
 * Starts a program that keeps running after this one exits, with its output in a file. Returns its
 * PID.
 */
async function startDetached(command: readonly string[], log: string): Promise<number> {
  // The directory in TMPDIR is removed when this process exits.
  const script = 'unset TMPDIR; log=$1; shift; setsid "$@" >"$log" 2>&1 </dev/null & echo $!';
  const { stdout, success } = await new Deno.Command("sh", {
    args: ["-c", script, "sh", log, ...command],
    stdin: "null",
    stderr: "null",
  }).output();
  if (!success) throw new Error(`Cannot start ${command[0]}: sh exited with an error`);
  return Number(new TextDecoder().decode(stdout));
}

/** Address of this host's loopback interface in QEMU's default user-mode network. */
export const GUEST_NAME = "10.0.2.2";
/** Addresses and names in the certificate of a local registry. */
const NAMES = ["127.0.0.1", "localhost", GUEST_NAME];
/** The certificate is replaced when its remaining lifetime is shorter than this. */
const SPARE_MS = hoursMs(24 * 7);
const LIFETIME_MS = hoursMs(24 * 365);

/** Names of the TLS files of a registry. */
const TLS = { ca: "ca.crt", crt: "tls.crt", key: "tls.key" } as const;

/**
 * Returns the CA that signed the certificate of the registry in `directory`. Creates both if
 * necessary.
 */
async function registryAuthority(directory: string, now: Date): Promise<string> {
  const file = (name: string) => join(directory, name);
  if (await isFresh(file(TLS.crt), now)) return await Deno.readTextFile(file(TLS.ca));
  // The key of the CA is not stored, so each new certificate needs a new CA.
  const ca = await createCa({
    kind: "ecdsa-p256",
    subject: { commonName: "local registry" },
    now,
    lifetimeMs: LIFETIME_MS,
  });
  const leaf = await issueServerLeaf({ ca, sans: sans(NAMES), now, lifetimeMs: LIFETIME_MS });
  await Deno.writeTextFile(file(TLS.ca), ca.crt);
  await Deno.writeTextFile(file(TLS.key), leaf.key, { mode: 0o600 });
  await Deno.writeTextFile(file(TLS.crt), leaf.crt);
  return ca.crt;
}

async function isFresh(path: string, now: Date): Promise<boolean> {
  const text = await Deno.readTextFile(path).catch(() => "");
  // A full disk leaves an empty file.
  if (text === "") return false;
  const { notAfter } = inspectCertificate(text);
  return notAfter.getTime() - now.getTime() > SPARE_MS;
}

/** The user's settings for registries of other images. */
export interface OtherRegistries {
  /** Mirror URLs in the order to try them, by the host of the registry. */
  readonly mirrors: Readonly<Record<string, readonly string[]>>;
  /** Hosts whose certificates are not verified. */
  readonly unverified: readonly string[];
  /** Address of this host for the machines, if the user chose their network. */
  readonly gateway?: string;
}

/**
 * Returns a JSON Patch for a generated configuration. With it, a node in QEMU's user-mode network
 * pulls `images` from a registry on this host, and all others as the user's settings say.
 */
export function registryPatch(
  { port, ca }: Pick<LocalRegistry, "port" | "ca">,
  images: readonly string[],
  { gateway = GUEST_NAME, mirrors: others, unverified }: OtherRegistries = {
    mirrors: {},
    unverified: [],
  },
): string {
  const host = `${gateway}:${port}`;
  const local = hostsOf(images);
  const mirrors = Object.fromEntries(
    [...new Set([...local, ...Object.keys(others)])].map((name) => {
      const endpoints = [
        ...local.includes(name) ? [`https://${host}`] : [],
        ...(others[name] ?? []).map((url) => url.replace(LOOPBACK, `$1${gateway}`)),
      ];
      return [name, { endpoints }];
    }),
  );
  const config = {
    ...Object.fromEntries(
      unverified.map((name) => [name, { tls: { insecureSkipVerify: true } }]),
    ),
    // The certificate has only the address of the default network. QEMU connects the others to this
    // host, too.
    [host]: { tls: gateway === GUEST_NAME ? { ca: base64(ca) } : { insecureSkipVerify: true } },
  };
  return JSON.stringify([
    { op: "add", path: "/machine/registries", value: { mirrors, config } },
  ]);
}

const LOOPBACK = /^(https?:\/\/)(127\.0\.0\.1|localhost)(?=[:/]|$)/;

/**
 * Converts a URL for guests to one for this host. `gateway` is the address of this host for them.
 */
export function asHostSees(url: string, gateway = GUEST_NAME): string {
  const { protocol, hostname } = new URL(url);
  return hostname === gateway
    ? url.replace(`${protocol}//${gateway}`, `${protocol}//127.0.0.1`)
    : url;
}
