/** The audit log: calls that change the node or read secrets. */
import type { DescMethod } from "@bufbuild/protobuf";
import { Code, ConnectError, type HandlerContext } from "@connectrpc/connect";
import { type CallOrigin, callOrigin, hasRole, METHODS } from "$lib/access/mod.ts";
import { SerialQueue, withTimeLimit } from "$lib/clock/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import type { Routes } from "$lib/grpc/mod.ts";
import type { LogStore } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { StateVolume } from "../config/state_volume.ts";
import type { SavedConfig } from "../config/store.ts";
import { type Handler, wrapHandlers } from "./handlers.ts";

/** Name of the log, as in `talosctl logs audit`. */
export const AUDIT_LOG = "audit";

/** Size at which the log file is rotated. Both files together fit into the log in memory. */
const FILE_BYTES = 512 * 1024;
/**
 * Maximum number of records that wait for a slow or unmounted disk. The excess is only kept in
 * memory.
 */
const MAX_WAITING = 1_000;
/** Time limit for a disk that does not respond. After that, the log is shown as it is. */
const LOAD_MS = 5_000;

export interface AuditDeps {
  readonly logs: Pick<LogStore, "append">;
  /** Until this volume is mounted, the records are only in memory. */
  readonly volume: StateVolume;
  readonly log: (line: string) => void;
  readonly fileBytes?: number;
  /** Time limit for `load` in milliseconds. Default: 5,000. */
  readonly loadMs?: number;
}

/** Keeps records in the log in memory, and in two files that only root can read. */
export class AuditLog {
  readonly #queue = new SerialQueue();
  #waiting = 0;
  /** Records held back from the in-memory log until those of earlier boots are loaded. */
  readonly #early: string[] = [];
  /** Records that are not in the file yet. */
  readonly #unsaved: string[] = [];
  /** Size of the current file; undefined before it was read. */
  #bytes: number | undefined;
  readonly #logFault = logChanges((line) => this.deps.log(line));

  constructor(readonly deps: AuditDeps) {}

  /**
   * Adds a record. Does not wait for the disk: a full or broken one must not lock administrators
   * out.
   */
  record(line: string): void {
    // If the disk never answers, the queue must not grow until this process has no memory left.
    const isQueueFull = this.#waiting >= MAX_WAITING;
    const isEarly = this.#bytes === undefined || this.#early.length > 0;
    if (isEarly && !isQueueFull) this.#early.push(line);
    else this.deps.logs.append(AUDIT_LOG, line);
    if (isQueueFull) return;
    this.#unsaved.push(line);
    if (this.#unsaved.length > MAX_WAITING) this.#unsaved.shift();
    this.#waiting++;
    void this.#flush().then(() => this.#waiting--);
  }

  /**
   * Reads the records of earlier boots into the log, once, and waits until all records so far are
   * saved.
   */
  async load(): Promise<void> {
    const { loadMs = LOAD_MS } = this.deps;
    const fault = "Cannot read the audit log: the disk did not respond within";
    try {
      await withTimeLimit(this.#flush(), loadMs, fault);
    } catch (error) {
      this.#logFault(messageOf(error));
      this.#addEarly();
    }
  }

  #flush(): Promise<void> {
    return this.#queue.run(async () => {
      try {
        if (this.#bytes === undefined && this.deps.volume.available) await this.#readFiles();
        this.#addEarly();
        while (this.#unsaved.length > 0 && this.deps.volume.available) {
          await this.#save(`${this.#unsaved.shift()}\n`);
        }
        this.#logFault("");
      } catch (error) {
        this.#addEarly();
        this.#logFault(`Cannot save the audit log: ${messageOf(error)}`);
      }
    });
  }

  #addEarly(): void {
    for (const line of this.#early.splice(0)) this.deps.logs.append(AUDIT_LOG, line);
  }

  get #path(): string {
    return this.deps.volume.file("audit.log").path;
  }

  async #readFiles(): Promise<void> {
    const previous = await readIfPresent(`${this.#path}.1`) ?? "";
    const current = await readIfPresent(this.#path) ?? "";
    this.#bytes = new TextEncoder().encode(current).length;
    for (const line of `${previous}${current}`.split("\n")) {
      if (line !== "") this.deps.logs.append(AUDIT_LOG, line);
    }
    // A power failure can leave an incomplete record.
    if (current !== "" && !current.endsWith("\n")) await this.#save("\n");
  }

  async #save(text: string): Promise<void> {
    const bytes = new TextEncoder().encode(text);
    const size = this.#bytes ?? 0;
    if (size > 0 && size + bytes.length > (this.deps.fileBytes ?? FILE_BYTES)) {
      await Deno.rename(this.#path, `${this.#path}.1`);
      this.#bytes = 0;
    }
    using file = await Deno.open(this.#path, { append: true, create: true, mode: 0o600 });
    for (let done = 0; done < bytes.length;) done += await file.write(bytes.subarray(done));
    await file.sync();
    this.#bytes = (this.#bytes ?? 0) + bytes.length;
  }
}

/**
 * Returns the audit log on the STATE volume. An installation creates the volume after the first
 * calls, and may format it again to encrypt it. So their records are saved right after the
 * configuration.
 */
export function stateAuditLog(
  saved: SavedConfig,
  deps: Pick<AuditDeps, "logs" | "log">,
): AuditLog {
  const audit = new AuditLog({ ...deps, volume: saved });
  saved.afterSave = () => audit.load();
  return audit;
}

const LOGS = "/machine.MachineService/Logs";

/** Whether the type of resources with this name or alias has secrets. */
type HasSecrets = (type: string) => boolean;

/**
 * Returns `routes` with handlers that record their calls, if these change the node or read secrets.
 */
export function auditedRoutes(routes: Routes, audit: AuditLog, hasSecrets?: HasSecrets): Routes {
  return wrapHandlers(routes, (handler, method, path) => {
    if (path === LOGS) return afterLoading(handler, audit);
    const mayBeRecorded = METHODS.get(path)?.audit !== "none";
    return mayBeRecorded ? audited(handler, { method, path, audit, hasSecrets }) : handler;
  });
}

/**
 * Loads the audit log first, so that `talosctl logs audit` also shows the records of earlier boots.
 */
function afterLoading(handler: Handler, audit: AuditLog): Handler {
  return async function* (request, context) {
    if ((request as { id: string }).id === AUDIT_LOG) await audit.load();
    yield* handler(request, context) as AsyncIterable<unknown>;
  };
}

function audited(
  handler: Handler,
  { method, path, audit, hasSecrets }: {
    readonly method: DescMethod;
    readonly path: string;
    readonly audit: AuditLog;
    readonly hasSecrets: HasSecrets | undefined;
  },
): Handler {
  const recorder = (request: unknown, context: HandlerContext) => {
    const origin = callOrigin(context);
    const recorded = METHODS.get(path)?.audit === "all" || readsSecret(request, origin, hasSecrets);
    return (result: string) => {
      if (!recorded || (isAnonymous(origin) && result !== "OK")) return;
      audit.record(formatRecord(new Date(), path, result, origin));
    };
  };
  if (method.methodKind !== "server_streaming") {
    return async (request, context) => {
      const record = recorder(request, context);
      try {
        const reply = await handler(request, context);
        record((request as { dryRun?: boolean }).dryRun ? "DryRun" : "OK");
        return reply;
      } catch (error) {
        record(resultOf(error));
        throw error;
      }
    };
  }
  return async function* (request, context) {
    let record: ((result: string) => void) | undefined = recorder(request, context);
    // A stream is recorded once, with its first message: by then the secret has left the node.
    const once = (result: string) => {
      record?.(result);
      record = undefined;
    };
    try {
      for await (const message of handler(request, context) as AsyncIterable<unknown>) {
        once("OK");
        yield message;
      }
      once("OK");
    } catch (error) {
      once(resultOf(error));
      throw error;
    } finally {
      once(resultOf(new ConnectError("", Code.Canceled)));
    }
  };
}

/**
 * Returns whether a call of the resource service reads a sensitive kind. Only administrators can do
 * that.
 */
function readsSecret(
  request: unknown,
  { roles }: CallOrigin,
  hasSecrets: HasSecrets | undefined,
): boolean {
  return hasRole(roles, ["os:admin"]) && !!hasSecrets?.((request as { type?: string }).type ?? "");
}

/**
 * Returns whether a client has no certificate, as in maintenance mode. The failed calls of such
 * clients could fill the log.
 */
function isAnonymous({ fingerprint, address }: CallOrigin): boolean {
  return fingerprint === "" && address !== "unix";
}

function resultOf(error: unknown): string {
  return Code[ConnectError.from(error).code] ?? "Unknown";
}

/** Formats a record. It contains no part of the request, which may be a secret. */
function formatRecord(
  time: Date,
  path: string,
  result: string,
  { roles, address, fingerprint }: CallOrigin,
): string {
  const client = [
    `address=${address}`,
    `roles=${roles.join(",") || "none"}`,
    `certificate=${fingerprint || "none"}`,
  ];
  return `${time.toISOString()} ${path.slice(1)} result=${result} ${client.join(" ")}`;
}
