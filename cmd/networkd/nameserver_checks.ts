/** Reports name servers that have failed. Other programs only become slow, and log nothing. */
import type { FdPoller } from "$ffi/poller.ts";
import { type UdpAddress, UdpSocket } from "$ffi/udp.ts";
import { decodeDnsReply, encodeDnsQuery } from "$lib/codec/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

export interface NameserverChecksDeps {
  /** Returns the status of a name server's response. @throws {Error} if it does not respond */
  readonly queryNameserver: (address: string) => Promise<string>;
  readonly onProblems: (problems: readonly Problem[]) => void;
}

/** The period of the checks. It also delays the first report, so the network has time to start. */
const CHECK_MS = 60_000;
/** The period while a server that used to resolve names returns errors. */
const RECHECK_MS = 10_000;
/** How many checks in a row must fail before an error status is reported. */
const MIN_FAILURES = 3;
const ERROR_STATUSES = ["REFUSED", "SERVFAIL"];
const QUERY = { attempts: 3, timeoutMs: 5_000 } as const;

/**
 * Asks for the root zone's name servers, so that no single broken domain affects the result.
 * Returns the response's status, which `Deno.resolveDns()` hides.
 *
 * @throws {Error} if the server does not respond
 */
export async function queryRootZone(server: UdpAddress, poller: FdPoller): Promise<string> {
  const [id = 0] = crypto.getRandomValues(new Uint16Array(1));
  const hostname = server.hostname.includes(":") ? "::" : "0.0.0.0";
  using socket = new UdpSocket({ hostname, port: 0 });
  for (let attempt = 0; attempt < QUERY.attempts; attempt++) {
    socket.send(encodeDnsQuery(id, ".", "NS"), server);
    const timeout = new AbortController();
    const timer = setTimeout(() => timeout.abort(), QUERY.timeoutMs);
    try {
      while (!timeout.signal.aborted) {
        const reply = decodeDnsReply((await socket.receive(poller, timeout.signal)).bytes);
        if (reply?.id === id) return reply.status;
      }
    } catch (error) {
      if (!timeout.signal.aborted) throw error;
    } finally {
      clearTimeout(timer);
    }
  }
  throw new Error("request timed out");
}

/** The status of a response, or the reason why there was none. */
export type QueryResult = { readonly status: string } | { readonly error: string };

export interface ServerState {
  readonly last: QueryResult;
  /** False for a server that has always returned errors, as one in an offline network does. */
  readonly hasResolved: boolean;
  /** The number of queries in a row that got an error status or no response. */
  readonly failures: number;
}

export function nextState(state: ServerState | undefined, last: QueryResult): ServerState {
  const isResolved = "status" in last && !ERROR_STATUSES.includes(last.status);
  if (isResolved) return { last, hasResolved: true, failures: 0 };
  return { last, hasResolved: state?.hasResolved ?? false, failures: (state?.failures ?? 0) + 1 };
}

/**
 * Returns a minor problem for each failed server, or one for the node if all have failed.
 *
 * @param hasAnswered whether any of them has ever responded. A node can be without DNS on purpose.
 */
export function nameserverProblems(
  states: ReadonlyMap<string, ServerState>,
  hasAnswered: boolean,
): Problem[] {
  const failed = [...states].flatMap(([subject, { last, hasResolved, failures }]): Problem[] => {
    const problem = { code: "dns.serverSilent", subject } as const;
    if ("error" in last) {
      return [{ ...problem, detail: `Cannot query DNS server ${subject}: ${last.error}` }];
    }
    if (!hasResolved || failures < MIN_FAILURES) return [];
    const detail = `DNS server ${subject} used to resolve names, but now returns ${last.status}`;
    return [{ ...problem, detail, remedy: advice("dns.checkServerLog") }];
  });
  if (failed.length === 0 || failed.length < states.size) return failed;
  const remedy = failed.find((one) => one.remedy)?.remedy;
  return [{
    code: hasAnswered ? "dns.stoppedAnswering" : "dns.noAnswer",
    subject: "",
    detail: failed.map(({ detail }) => detail).join("; "),
    ...remedy && { remedy },
  }];
}

export class NameserverChecks {
  #servers: readonly string[] = [];
  #states = new Map<string, ServerState>();
  #hasProblems = false;
  #hasAnswered = false;
  #isClosed = false;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(readonly deps: NameserverChecksDeps) {}

  /** Checks these servers every minute from now on. */
  update(servers: readonly string[]): void {
    if (servers.join() === this.#servers.join()) return;
    this.#servers = servers;
    this.#hasAnswered = false;
    if (this.#timer === undefined) this.#schedule(CHECK_MS);
    // The first query shows that a server resolves names, even if it fails within the next minute.
    void (this.#hasProblems ? this.#check() : this.#query());
  }

  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#timer);
  }

  #schedule(delayMs: number): void {
    clearTimeout(this.#timer);
    if (!this.#isClosed) this.#timer = setTimeout(() => void this.#check(), delayMs);
  }

  /** Updates the servers' states. Returns false if the list of servers has changed meanwhile. */
  async #query(): Promise<boolean> {
    const servers = this.#servers;
    const results = await Promise.all(servers.map(async (server) => {
      try {
        return { server, result: { status: await this.deps.queryNameserver(server) } };
      } catch (error) {
        return { server, result: { error: messageOf(error) } };
      }
    }));
    if (servers !== this.#servers) return false;
    this.#states = new Map(
      results.map(({ server, result }) => [server, nextState(this.#states.get(server), result)]),
    );
    return true;
  }

  async #check(): Promise<void> {
    this.#schedule(CHECK_MS);
    if (!await this.#query()) return;
    const responding = [...this.#states.values()].filter(({ last }) => "status" in last);
    this.#hasAnswered ||= responding.length > 0;
    const problems = nameserverProblems(this.#states, this.#hasAnswered);
    this.#hasProblems = problems.length > 0;
    this.deps.onProblems(problems);
    const isFailing = responding.some(({ hasResolved, failures }) => hasResolved && failures > 0);
    if (isFailing) this.#schedule(RECHECK_MS);
  }
}
