/**
 * Hides URLs that hand out secrets from clients that are not administrators: that of the
 * configuration, and those of manifests with a token. The kernel, processes and errors repeat them.
 */
import { Buffer } from "node:buffer";
import { ConnectError } from "@connectrpc/connect";
import { callOrigin, hasRole } from "$lib/access/mod.ts";
import { withTimeLimit } from "$lib/clock/mod.ts";
import { CONFIG_URL_VALUE, configUrl, configUrlsIn } from "$lib/cmdline/mod.ts";
import { type MachineConfig, manifestUrls } from "$lib/config/mod.ts";
import { failureOf, type Routes } from "$lib/grpc/mod.ts";
import type { ConfigTaskDeps } from "../config/load.ts";
import { serialNumber } from "../platform/io.ts";
import { wrapHandlers } from "./handlers.ts";

/** Time limit for a disk that does not respond. */
const META_MS = 5_000;
/** Longer words in a log cannot be URLs from the kernel's command line. */
const MAX_WORD_BYTES = 4_096;
const LOGS = "/machine.MachineService/Logs";

/** A path with a long random word, such as the import links of Rancher. */
const HAS_TOKEN = /\/\/[^/]+\/[^?]*[A-Za-z0-9]{16}/;

/**
 * Returns a function that lists the URLs in the kernel arguments, the serial number, META and the
 * configuration.
 */
export function configUrls(
  machine: Pick<ConfigTaskDeps, "cmdline" | "releases">,
  running: () => MachineConfig | undefined,
  serial: () => Promise<string> = serialNumber,
): () => Promise<string[]> {
  // Logs keep a URL that the configuration no longer has.
  const known = new Set<string | undefined>(configUrlsIn(`${machine.cmdline}`));
  const add = (urls: readonly string[]) => urls.forEach((url) => known.add(url));
  let reading: Promise<unknown> | undefined;
  let readingMeta: Promise<unknown> | undefined;
  return async () => {
    const config = running();
    add(configUrlsIn(config?.machine.install?.extraKernelArgs?.join(" ") ?? ""));
    if (config) add(manifestUrls(config).filter((url) => HAS_TOKEN.test(url)));
    const { slots } = machine.releases;
    reading ??= serial().then((text) => add(configUrlsIn(text)));
    readingMeta ??= slots && withTimeLimit(
      slots.configUrl().then((url) => known.add(url)),
      META_MS,
      "Cannot read META within",
    ).catch(() => {});
    await Promise.all([reading, readingMeta]);
    return [...known].flatMap((source) => configUrl(source) || []);
  };
}

/** Returns a part of a log without `urls`. */
export function hideUrls(bytes: Uint8Array, urls: readonly string[]): Uint8Array {
  return hide(bytes, patternFor(urls)) as Uint8Array;
}

/** Returns a function that removes `urls` from a line. */
export function urlHider(urls: readonly string[]): (line: string) => string {
  const pattern = patternFor(urls);
  return (line) => hide(line, pattern) as string;
}

/** Returns `routes` with handlers that hide `urls` in responses and errors. */
export function hidingRoutes(routes: Routes, urls: () => Promise<readonly string[]>): Routes {
  return wrapHandlers(routes, (handler, { methodKind }, path) => (request, context) => {
    if (hasRole(callOrigin(context).roles, ["os:admin"])) return handler(request, context);
    const respond = () => handler(request, context);
    if (methodKind !== "server_streaming") return hideInReply(respond, urls);
    return hideInStream(respond as () => AsyncIterable<unknown>, urls, path === LOGS);
  });
}

async function hideInReply(respond: () => unknown, urls: () => Promise<readonly string[]>) {
  const pattern = patternFor(await urls());
  try {
    return hide(await respond(), pattern);
  } catch (error) {
    throw hideInError(error, pattern);
  }
}

async function* hideInStream(
  respond: () => AsyncIterable<unknown>,
  urls: () => Promise<readonly string[]>,
  isLog: boolean,
): AsyncGenerator<unknown> {
  let known = await urls();
  let pattern = patternFor(known);
  try {
    const messages = isLog && pattern ? inWholeWords(respond()) : respond();
    for await (const message of messages) {
      const now = await urls();
      if (now.length !== known.length) pattern = patternFor(known = now);
      yield hide(message, pattern);
    }
  } catch (error) {
    throw hideInError(error, pattern);
  }
}

/** Moves the end of each chunk of a log to the next one, if it can be the start of a URL. */
async function* inWholeWords(chunks: AsyncIterable<unknown>): AsyncGenerator<unknown> {
  let rest = Buffer.of();
  for await (const { bytes } of chunks as AsyncIterable<{ bytes: Uint8Array }>) {
    const all = Buffer.concat([rest, bytes]);
    const wordStart = all.findLastIndex((byte) => byte <= 0x20) + 1;
    const end = all.length - wordStart > MAX_WORD_BYTES ? all.length : wordStart;
    rest = all.subarray(end);
    if (end > 0) yield { bytes: all.subarray(0, end) };
  }
  if (rest.length > 0) yield { bytes: rest };
}

/**
 * Matches the URLs and all others of their servers, because messages have them shortened, without
 * the login, or with the machine's UUID. Returns undefined without URLs.
 */
function patternFor(urls: readonly string[]): RegExp | undefined {
  if (urls.length === 0) return undefined;
  const rest = "[!#-~]*";
  const patterns = urls.flatMap((url) => {
    const hosts = [URL.parse(url)?.host, /\/\/(?:[^/]*@)?([^/?]+)/.exec(url)?.[1]];
    const servers = hosts.flatMap((host) => host ? RegExp.escape(host) : [])
      .map((host) => `https?://(?:[!#-.0-~]{0,256}@)?${host}[/?]`);
    return [RegExp.escape(url), ...servers].map((start) => start + rest);
  });
  return new RegExp([CONFIG_URL_VALUE.source, ...patterns].join("|"), "gi");
}

/** Returns a copy of a message. Lengths stay the same, because bytes can contain a message. */
function hide(value: unknown, pattern: RegExp | undefined): unknown {
  if (!pattern) return value;
  if (typeof value === "string") return value.replace(pattern, (url) => "*".repeat(url.length));
  if (value instanceof Uint8Array) {
    return Buffer.from(hide(Buffer.from(value).toString("latin1"), pattern) as string, "latin1");
  }
  if (Array.isArray(value)) return value.map((item) => hide(item, pattern));
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, hide(item, pattern)]));
}

function hideInError(error: unknown, pattern: RegExp | undefined): unknown {
  if (!pattern || !(error instanceof Error) || error.message.search(pattern) < 0) return error;
  const { message, code } = failureOf(error);
  return new ConnectError(hide(message, pattern) as string, code);
}
