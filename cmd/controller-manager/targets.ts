/** Resolves the desired release of a pool: a fixed version or the newest one of a channel. */
import { parseDurationMs } from "$lib/cli/mod.ts";
import type { Clock } from "$lib/clock/mod.ts";
import { readBounded, reasonOf } from "$lib/http/mod.ts";
import { publicCas } from "$lib/http/public_cas.ts";
import type { Channel, Pool, PoolSpec } from "$lib/pool/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { compareReleases, parseRelease, type Release } from "$lib/version/mod.ts";
import { formatTime } from "./progress.ts";
import type { PoolTarget } from "./status.ts";

/** Time before a failed query is repeated. */
const RETRY_MS = 60_000;

/** Lists the tags of a repository. */
export type Tags = (
  repository: string,
  registry: string | undefined,
  signal: AbortSignal,
) => Promise<readonly string[]>;

/**
 * Resolves releases. Queries a registry once per `spec.checkInterval`, after a failure once per
 * minute.
 */
export class Targets {
  readonly #failures = new Map<string, { readonly fault: string; readonly untilMs: number }>();

  constructor(readonly clock: Clock, readonly tags: Tags) {}

  /** Returns the release for a pool. If a query fails, the last known release stays valid. */
  async of(pool: Pool, spec: PoolSpec, signal: AbortSignal): Promise<PoolTarget> {
    if (spec.version !== undefined) return { version: spec.version };
    const known = knownTarget(pool);
    // Negative if the clock was set back since the last query. That must not delay the next one.
    const ageMs = this.clock.now() - Date.parse(known.checkedAt ?? "");
    if (ageMs >= 0 && ageMs < parseDurationMs(spec.checkInterval)) return known;
    const key = `${pool.metadata.name} ${pool.metadata.generation}`;
    const failure = this.#failures.get(key);
    if (failure && this.clock.monotonic() < failure.untilMs) {
      return { ...known, fault: failure.fault };
    }
    try {
      const version = await this.#resolve(spec, signal);
      this.#failures.delete(key);
      return { version, checkedAt: formatTime(this.clock.now()) };
    } catch (error) {
      const fault = messageOf(error);
      this.#failures.set(key, { fault, untilMs: this.clock.monotonic() + RETRY_MS });
      return { ...known, fault };
    }
  }

  async #resolve({ channel, repository, registry }: PoolSpec, signal: AbortSignal) {
    if (channel === undefined) throw new Error("neither spec.version nor spec.channel is set");
    const tags = await this.tags(repository, registry, signal);
    const tag = newestTag(channel, tags);
    if (tag !== undefined) return tag;
    throw new Error(
      `Cannot resolve channel "${channel}": none of the ${tags.length} tags in ` +
        `"${repository}" is a release` +
        (channel === "stable" ? ' (use channel "latest" to include prereleases)' : ""),
    );
  }
}

/** Returns the release in the status, unless the spec has changed since. */
function knownTarget({ metadata, status = {} }: Pool): PoolTarget {
  const { observedGeneration, targetVersion, checkedAt } = status;
  if (observedGeneration !== metadata.generation || targetVersion === undefined) return {};
  return { version: targetVersion, ...(checkedAt === undefined ? {} : { checkedAt }) };
}

/** Returns the newest release among the tags; prereleases only count in the latest channel. */
export function newestTag(channel: Channel, tags: readonly string[]): string | undefined {
  let newest: { readonly tag: string; readonly release: Release } | undefined;
  for (const tag of tags) {
    const release = parseRelease(tag);
    if (!release || (channel === "stable" && release.pre.length > 0)) continue;
    if (!newest || compareReleases(release, newest.release) > 0) newest = { tag, release };
  }
  return newest?.tag;
}

/** Timeout for a response in milliseconds. */
const ANSWER_MS = 15_000;
const MAX_PAGES = 50;
const PAGE_TAGS = 1_000;

export interface TagOptions {
  /** `https://host[:port]`. Default: the host in `repository`. */
  readonly registry?: string | undefined;
  /** PEM certificates to trust in addition to the well-known CAs. */
  readonly ca?: string | undefined;
  readonly signal: AbortSignal;
}

/**
 * Returns the tags of `repository` (`host/path`), with an anonymous token if the registry requires
 * one.
 * @throws {Error} with the repository and the reason
 */
export async function listTags(
  repository: string,
  { registry, ca, signal }: TagOptions,
): Promise<string[]> {
  const { endpoint, path } = repositoryUrl(repository, registry);
  using client = Deno.createHttpClient({ caCerts: [...publicCas(), ...ca ? [ca] : []] });
  let login = "";
  const get = async (url: URL): Promise<Response> => {
    const headers: Record<string, string> = login === "" ? {} : { authorization: login };
    const limited = AbortSignal.any([signal, AbortSignal.timeout(ANSWER_MS)]);
    return await fetch(url, { client, headers, signal: limited });
  };
  try {
    const tags: string[] = [];
    let url: URL | undefined = new URL(`/v2/${path}/tags/list?n=${PAGE_TAGS}`, endpoint);
    for (let page = 0; url; page++) {
      // A partial list could lack the newest release.
      if (page === MAX_PAGES) throw new Error(`the list has more than ${MAX_PAGES} pages`);
      let answer = await get(url);
      const challenge = answer.headers.get("www-authenticate");
      if (answer.status === 401 && login === "" && challenge) {
        await answer.body?.cancel();
        login = await anonymousLogin(challenge, get);
        answer = await get(url);
      }
      const text = await readBounded(answer);
      if (!answer.ok) {
        throw new Error(`the registry returned HTTP ${answer.status} ${text.trim().slice(0, 200)}`);
      }
      tags.push(...tagsOf(text));
      url = nextPage(answer.headers.get("link"), url, endpoint);
    }
    return tags;
  } catch (error) {
    signal.throwIfAborted();
    const reason = reasonOf(error);
    throw new Error(`Cannot list the tags of "${repository}" at ${endpoint}: ${reason}`, {
      cause: error,
    });
  }
}

/** Returns the URL of the registry and the path of the repository on it. */
export function repositoryUrl(
  repository: string,
  registry?: string,
): { readonly endpoint: string; readonly path: string } {
  const slash = repository.indexOf("/");
  const host = repository.slice(0, slash);
  // The API of Docker Hub has another host name.
  const apiHost = host === "docker.io" ? "registry-1.docker.io" : host;
  return { endpoint: registry ?? `https://${apiHost}`, path: repository.slice(slash + 1) };
}

/** Gets a token for anonymous access and returns it as `authorization` header. */
async function anonymousLogin(
  challenge: string,
  get: (url: URL) => Promise<Response>,
): Promise<string> {
  const parts = new Map(
    [...challenge.matchAll(/(\w+)="([^"]*)"/g)].map(([, name = "", value = ""]) => [name, value]),
  );
  const realm = parts.get("realm") ?? "";
  if (!/^Bearer /i.test(challenge) || !URL.canParse(realm)) {
    throw new Error("the registry does not support anonymous tokens");
  }
  const url = new URL(realm);
  if (url.protocol !== "https:") throw new Error(`the token server "${realm}" does not use https`);
  for (const name of ["service", "scope"]) {
    const value = parts.get(name);
    if (value !== undefined) url.searchParams.set(name, value);
  }
  const answer = await get(url);
  const text = await readBounded(answer);
  if (!answer.ok) throw new Error(`${url.origin} refused to issue a token (HTTP ${answer.status})`);
  const { token, access_token: other } = JSON.parse(text) as Record<string, unknown>;
  const found = token ?? other;
  if (typeof found !== "string") throw new Error(`${url.origin} did not return a token`);
  return `Bearer ${found}`;
}

function tagsOf(text: string): string[] {
  const { tags } = JSON.parse(text) as { tags?: unknown };
  // Null if the repository has no tags.
  return Array.isArray(tags) ? tags.filter((tag) => typeof tag === "string") : [];
}

function nextPage(link: string | null, current: URL, endpoint: string): URL | undefined {
  const next = /<([^>]+)>;\s*rel="?next"?/.exec(link ?? "")?.[1];
  if (next === undefined) return undefined;
  const url = new URL(next, current);
  // Other hosts must not get the token.
  if (url.origin !== new URL(endpoint).origin) {
    throw new Error(`the next page of the list is on another host: ${url.origin}`);
  }
  return url;
}
