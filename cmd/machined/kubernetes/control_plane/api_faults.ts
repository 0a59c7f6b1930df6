/** Finds out why the API server of this machine is not ready: it may be overloaded, or hang. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { UnreachableError } from "$lib/http/mod.ts";
import { KubeError, quotable } from "$lib/kube/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { programContainer } from "./programs.ts";

export interface ApiServerTests {
  /** Returns the answer of the API server at a path. */
  readonly readRequests: (path: string, signal: AbortSignal) => Promise<string>;
  readonly isFrozen: (signal: AbortSignal) => Promise<boolean>;
}

/**
 * Lists the requests that wait or run, without established watches. The API server answers it under
 * load, too, because an administrator is exempt from its priority and fairness.
 */
const REQUESTS_PATH = "/debug/api_priority_and_fairness/dump_requests";

/** Hardly any account needs so many requests at the same time. */
const MANY_REQUESTS = 30;
/** A burst of reads, such as that of a controller that starts, is over sooner. */
const SLOW_READ_MS = 2_000;
/** The control plane reads everything when it starts, and nobody should stop it for that. */
const OWN_ACCOUNTS = /^system:(apiserver|kube-controller-manager|kube-scheduler)$/;
const TEST_MS = 5_000;

/**
 * Returns the problem for an error of `/readyz`. It advises a restart only for a frozen process. A
 * hanging etcd is found by the supervisor of its service.
 */
export async function explainNotReady(
  error: unknown,
  node: string,
  tests: ApiServerTests,
  stopped: AbortSignal,
): Promise<Problem> {
  const detail = messageOf(error);
  const container = programContainer("kube-apiserver", node);
  const problem = { code: "apiserver.notReady", subject: "", detail } as const;
  const isSilent = error instanceof UnreachableError && error.isTimeout;
  const lacksEtcd = error instanceof KubeError &&
    error.failedChecks.some((name) => name.split("-")[0] === "etcd");
  const seeLog = lacksEtcd
    ? advice("apiserver.checkEtcd")
    : advice("program.seeLog", { container });
  // Each start has other errors for a while, and must not wait for these tests.
  if (!isSilent && !lacksEtcd) return { ...problem, remedy: seeLog };
  const signal = AbortSignal.any([stopped, AbortSignal.timeout(TEST_MS)]);
  if (isSilent && await tests.isFrozen(signal).catch(() => false)) {
    const remedy = advice("program.restart", { container });
    return { ...problem, detail: `${detail}; the API server process is hung`, remedy };
  }
  const load = describeOverload(await listRequests(tests.readRequests, signal));
  if (load === undefined) return { ...problem, remedy: seeLog };
  return { ...problem, detail: `${detail}; ${load}`, remedy: advice("apiserver.reduceLoad") };
}

/**
 * Looks for an account whose reads pile up. `/readyz` can pass meanwhile, because it reads no
 * objects. Writes do not count: they also pile up behind a webhook that hangs.
 */
export async function findOverload(
  readRequests: ApiServerTests["readRequests"],
  signal: AbortSignal,
  clock: Pick<Clock, "now"> = systemClock,
): Promise<Problem[]> {
  // The answer itself can take seconds, during which no listed request has aged.
  const nowMs = clock.now();
  const slowReads = (await listRequests(readRequests, signal))
    .filter(({ verb }) => /^(get|list)$/.test(verb))
    .filter(({ arrival }) => nowMs - Date.parse(arrival) > SLOW_READ_MS);
  const detail = describeOverload(slowReads);
  return detail === undefined ? [] : [{ code: "apiserver.overloaded", subject: "", detail }];
}

interface ApiRequest {
  readonly user: string;
  readonly verb: string;
  /** RFC 3339, with nanoseconds. */
  readonly arrival: string;
}

/**
 * The detailed table has the path of each request unescaped, so a client can add rows that blame
 * any account. The plain table has no paths, and nobody can guess the arrival times in it.
 */
async function listRequests(
  read: ApiServerTests["readRequests"],
  signal: AbortSignal,
): Promise<ApiRequest[]> {
  const table = (path: string) => read(path, signal).then(parseRequests, () => []);
  const [detailed, plain] = await Promise.all([
    table(`${REQUESTS_PATH}?includeRequestDetails=1`),
    table(REQUESTS_PATH),
  ]);
  const arrivals = new Set(plain.map(({ arrival }) => arrival));
  return detailed.filter(({ arrival }) => arrivals.has(arrival));
}

function parseRequests(table: string): ApiRequest[] {
  const [headings = [], ...rows] = table.trim().split("\n")
    .map((line) => line.split(",").map((cell) => cell.trim()));
  return rows.map((cells) => {
    const cell = (heading: string) => cells[headings.indexOf(heading)] ?? "";
    return {
      user: cell("UserName"),
      verb: cell("Verb"),
      arrival: cell("ArriveTime"),
    };
  });
}

/** Returns the load as a clause for a message, or undefined if no account has many requests. */
function describeOverload(requests: readonly ApiRequest[]): string | undefined {
  const ofClients = requests.filter(({ user }) => !OWN_ACCOUNTS.test(user));
  const byUser = Map.groupBy(ofClients, ({ user }) => user);
  const [user = "", own = []] = [...byUser].toSorted((a, b) => b[1].length - a[1].length)[0] ?? [];
  if (user === "" || own.length < MANY_REQUESTS) return undefined;
  return `the API server is overloaded with ${requests.length} concurrent requests, ` +
    `${own.length} of them from ` +
    quotable(user);
}
