/**
 * A client for JSON over HTTPS with client certificates, timeouts and a size limit.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { SecureHttp } from "$lib/http/mod.ts";
 *
 * using http = new SecureHttp({ url: "https://127.0.0.1:1" });
 * const fault = await http.json("GET", "/healthz", { timeoutMs: 1_000 })
 *   .catch((error: Error) => error);
 * assert(fault instanceof Error && fault.message.startsWith('Cannot reach "https://127.0.0.1:1"'));
 * ```
 *
 * @module
 */
import { cancellableTimeout } from "$lib/clock/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import { isTransientStatus, retryAfterMs, retryRequest } from "./retry.ts";

export { isTransientStatus, retryAfterMs, retryRequest };

/** A server and the credentials for it. */
export interface SecureTarget {
  /** `https://host:port` without a path. */
  readonly url: string;
  /** PEM of the CAs to trust. After `removeDefaultCas()`, no public CA is trusted besides them. */
  readonly ca?: string;
  /** Client certificate and its key in PEM. */
  readonly client?: { readonly crt: string; readonly key: string };
  /** Returns a bearer token. Called for each request, because tokens of pods change every hour. */
  readonly token?: () => Promise<string>;
}

export interface CallOptions {
  readonly body?: string | Uint8Array<ArrayBuffer>;
  readonly headers?: Readonly<Record<string, string>>;
  readonly signal?: AbortSignal;
  /** Timeout for the complete response in milliseconds. Default: that of the client. */
  readonly timeoutMs?: number;
  /** How often to send the request if the server responds with `Retry-After`. Default: 10. */
  readonly attempts?: number;
}

const TIMEOUT_MS = 15_000;

/**
 * A client for one server. Reuses connections until it is disposed. After a timeout, the next call
 * connects again, because nothing else shows that the server behind an HTTP/2 connection is gone.
 */
export class SecureHttp implements Disposable {
  readonly url: string;
  readonly #connect: () => Deno.HttpClient;
  #client: Deno.HttpClient;
  #isDisposed = false;
  readonly #token: SecureTarget["token"];

  /** @param timeoutMs timeout of calls that set none */
  constructor({ url, ca, client, token }: SecureTarget, readonly timeoutMs = TIMEOUT_MS) {
    this.#token = token;
    this.url = url.replace(/\/+$/, "");
    this.#connect = () =>
      Deno.createHttpClient({
        ...(ca === undefined ? {} : { caCerts: [ca] }),
        ...(client === undefined ? {} : { cert: client.crt, key: tlsKey(client.key) }),
      });
    this.#client = this.#connect();
  }

  /**
   * Returns the JSON of the response.
   * @throws {HttpError} {UnreachableError}
   */
  async json<T = unknown>(method: string, path: string, options: CallOptions = {}): Promise<T> {
    const text = await this.text(method, path, options);
    if (hasTooManyObjects(text)) {
      throw this.#unreachable(new Error(`the response has more than ${MAX_OBJECTS} objects`));
    }
    return JSON.parse(text) as T;
  }

  /**
   * Returns the text of the response.
   * @throws {HttpError} {UnreachableError}
   */
  text(method: string, path: string, options: CallOptions = {}): Promise<string> {
    return this.read(method, path, options, readBounded);
  }

  /**
   * Returns what `consume` makes of a successful response. The timeout includes its time.
   * @throws {HttpError} {UnreachableError} also with an error of `consume` as the cause
   */
  async read<T>(
    method: string,
    path: string,
    options: CallOptions,
    consume: (response: Response) => Promise<T>,
  ): Promise<T> {
    const { timeoutMs = this.timeoutMs, signal } = options;
    using timeout = cancellableTimeout(timeoutMs);
    const late = timeout.signal;
    const both = signal ? AbortSignal.any([signal, late]) : late;
    const used = this.#client;
    return await this.#asUnreachable(async () => {
      try {
        return await consume(await this.#request(method, path, { ...options, signal: both }));
      } catch (error) {
        if (late.aborted) this.#replace(used);
        throw error;
      }
    }, signal);
  }

  /**
   * Yields the lines of a response of any length. `timeoutMs` limits the time until the headers,
   * `idleMs` the time until the next bytes after that.
   * @throws {HttpError} {UnreachableError}
   */
  async *lines(
    method: string,
    path: string,
    options: CallOptions & { readonly idleMs?: number } = {},
  ): AsyncGenerator<string, void> {
    const over = new AbortController();
    const { timeoutMs = this.timeoutMs, idleMs = Infinity, signal } = options;
    const both = signal ? AbortSignal.any([signal, over.signal]) : over.signal;
    const timeout = new RestartableTimeout(over);
    const used = this.#client;
    try {
      timeout.set(timeoutMs);
      const response = await this.#asUnreachable(
        () => this.#request(method, path, { ...options, signal: both }),
        signal,
      );
      // The first line may take as long as any later one.
      timeout.set(idleMs);
      yield* linesOf(response, () => timeout.set(idleMs));
    } catch (error) {
      if (over.signal.aborted) this.#replace(used);
      if (signal?.aborted || error instanceof HttpError || error instanceof UnreachableError) {
        throw error;
      }
      throw this.#unreachable(error);
    } finally {
      timeout.clear();
      over.abort();
    }
  }

  [Symbol.dispose](): void {
    this.#isDisposed = true;
    this.#client.close();
  }

  /** Lets later calls connect again. Other calls that still use the old connection continue. */
  #replace(used: Deno.HttpClient): void {
    if (this.#isDisposed || this.#client !== used) return;
    this.#client = this.#connect();
    used.close();
  }

  /**
   * Returns a successful response. As in Kubernetes' own client, only `Retry-After` shows that a
   * request had no effect and can be repeated.
   */
  #request(
    method: string,
    path: string,
    options: CallOptions & { readonly signal: AbortSignal },
  ): Promise<Response> {
    const { attempts = 10, timeoutMs = this.timeoutMs, signal } = options;
    const attempt = async () => {
      const response = await this.#send(method, path, options);
      if (response.ok) return response;
      throw await HttpError.of(response, `${method} ${path}`);
    };
    return retryRequest(attempt, {
      isTransient: (error) => isTransientError(error) && error.retryAfterMs !== undefined,
      firstPauseMs: 0,
      times: attempts,
      // The last attempt needs time too, or the caller would see a timeout instead of the reason.
      limitMs: timeoutMs / 2,
      signal,
    });
  }

  async #send(method: string, path: string, options: CallOptions): Promise<Response> {
    const { body, headers, signal } = options;
    const login = this.#token ? { authorization: `Bearer ${await this.#token()}` } : {};
    return await fetch(`${this.url}${path}`, {
      method,
      client: this.#client,
      redirect: "error",
      headers: { ...headers, ...login },
      ...(signal ? { signal } : {}),
      ...(body === undefined ? {} : { body }),
    });
  }

  async #asUnreachable<T>(call: () => Promise<T>, signal: AbortSignal | undefined): Promise<T> {
    try {
      return await call();
    } catch (error) {
      if (signal?.aborted || error instanceof HttpError) throw error;
      throw this.#unreachable(error);
    }
  }

  #unreachable(cause: unknown): UnreachableError {
    return new UnreachableError(`Cannot reach "${this.url}": ${reasonOf(cause)}`, { cause });
  }
}

/** Thrown for a response whose status is not a success. */
export class HttpError extends Error {
  override readonly name = "HttpError";

  constructor(
    readonly status: number,
    readonly body: string,
    what: string,
    readonly retryAfterMs?: number,
  ) {
    super(`Cannot ${what}: ${status} ${shorten(body)}`);
  }

  /** @param what the request, such as `GET /version` */
  static async of(response: Response, what: string): Promise<HttpError> {
    const { status, headers } = response;
    return new HttpError(status, await readStart(response), what, retryAfterMs(headers));
  }
}

/** Whether an error is a response after which the same request may succeed. */
export function isTransientError(error: unknown): error is HttpError {
  return error instanceof HttpError && isTransientStatus(error.status);
}

/**
 * Thrown when there is no response: the server is unreachable, too slow, or one side rejects the
 * certificate.
 */
export class UnreachableError extends Error {
  override readonly name = "UnreachableError";
  readonly kind: UnreachableCause;

  /** @param reason the error of the runtime, with what was called */
  constructor(readonly reason: string, options?: ErrorOptions) {
    const kind = CAUSES.find(([pattern]) => pattern.test(reason))?.[1] ?? "noAnswer";
    super(kind === "outsideValidity" ? `${reason}; check the clock` : reason, options);
    this.kind = kind;
  }

  /** Whether the call reached its time limit. The server may have received the request. */
  get isTimeout(): boolean {
    return this.cause instanceof Error && this.cause.name === "TimeoutError";
  }
}

/** Why there is no response. The last three are about the certificate of the server. */
export type UnreachableCause =
  | "noAnswer"
  | "unknownHost"
  | "outsideValidity"
  | "wrongName"
  | "untrusted";

/** The errors of the runtime, which has no codes for them. The first match is used. */
const CAUSES: readonly (readonly [RegExp, UnreachableCause])[] = [
  [/invalid peer certificate: certificate (expired|not valid yet)/, "outsideValidity"],
  [/invalid peer certificate: .*not valid for name/, "wrongName"],
  [/invalid peer certificate/, "untrusted"],
  [/dns error|failed to lookup address/, "unknownHost"],
];

/** Returns a short reason why a call got no response. */
export function reasonOf(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  if (error.name === "TimeoutError") return "the server did not respond in time";
  const cause = error.cause instanceof Error ? error.cause.message : error.message;
  return shorten(withDates(cause));
}

/** Error of the runtime for a certificate outside its validity period. */
const OUTSIDE_VALIDITY =
  /: verification time (\d+) \(UNIX\), but certificate is not valid (after|before) (\d+) \([^)]*\)/;

/**
 * Replaces the Unix times in a certificate validity error with dates. Omits the current time of
 * day, because callers log the message again whenever it changes.
 */
function withDates(message: string): string {
  const date = (seconds: string) => new Date(Number(seconds) * 1_000).toISOString();
  return message.replace(
    OUTSIDE_VALIDITY,
    (_, now: string, side: string, limit: string) =>
      `: it is not valid ${side} ${date(limit)}, and this machine's date is ` +
      `${date(now).slice(0, 10)}`,
  );
}

/** Returns the start of a text from the server on one line. */
function shorten(text: string): string {
  const line = text.replace(/\s+/g, " ").trim();
  return line.length > 400 ? `${line.slice(0, 400)}…` : line;
}

/** Maximum size of a response, to limit the memory of this process. */
const MAX_ANSWER_BYTES = 32 * 1024 * 1024;

/**
 * Maximum number of objects and lists in a response. Each takes three bytes of JSON but up to 70
 * bytes of memory.
 */
const MAX_OBJECTS = 1_000_000;
const BRACE = 0x7b;
const BRACKET = 0x5b;

/** Counts opening brackets. Those in strings count, too, but are few in comparison. */
function hasTooManyObjects(json: string): boolean {
  if (json.length <= MAX_OBJECTS) return false;
  let count = 0;
  for (let at = 0; at < json.length; at++) {
    const code = json.charCodeAt(at);
    if (code === BRACE || code === BRACKET) count++;
  }
  return count > MAX_OBJECTS;
}

/**
 * Returns the text of a response.
 * @throws {Error} when it is too large
 */
export async function readBounded(response: Response): Promise<string> {
  if (!response.body) return "";
  const chunks: Uint8Array<ArrayBuffer>[] = [];
  let size = 0;
  for await (const chunk of response.body) {
    size += chunk.length;
    if (size > MAX_ANSWER_BYTES) {
      throw new Error(`the response is larger than ${MAX_ANSWER_BYTES / 2 ** 20} MiB`);
    }
    chunks.push(chunk);
  }
  return await new Blob(chunks).text();
}

/** How much is read of an error, or of another text whose end is not needed. */
const START_BYTES = 512 * 1024;

/** Returns the first 512 KiB of a response, and discards the rest. */
export async function readStart(response: Response): Promise<string> {
  const chunks: Uint8Array<ArrayBuffer>[] = [];
  let size = 0;
  for await (const chunk of response.body ?? []) {
    chunks.push(chunk);
    size += chunk.length;
    if (size >= START_BYTES) break;
  }
  return await new Blob(chunks).slice(0, START_BYTES).text();
}

/** Yields the lines of a response as they arrive. */
export async function* linesOf(
  response: Response,
  onBytes: () => void = () => {},
): AsyncGenerator<string, void> {
  if (!response.body) return;
  let rest = "";
  for await (const text of response.body.pipeThrough(new TextDecoderStream())) {
    onBytes();
    // Only the new text is searched, so that a long line takes linear time.
    const lines = text.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    if (rest.length > MAX_ANSWER_BYTES) throw new Error("a line of the response is too long");
    for (const line of lines) if (line !== "") yield line;
  }
  if (rest !== "") yield rest;
}

/** Aborts `target` after a timeout that can be restarted. */
class RestartableTimeout {
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(readonly target: AbortController) {}

  set(ms: number): void {
    this.clear();
    if (ms === Infinity) return;
    const late = () => this.target.abort(new Error(`no data received for ${formatDuration(ms)}`));
    this.#timer = setTimeout(late, ms);
  }

  clear(): void {
    clearTimeout(this.#timer);
  }
}
