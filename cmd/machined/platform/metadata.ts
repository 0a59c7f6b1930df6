/** The metadata of a cloud: read once in each boot, and saved for boots at which it is missing. */
import { type Clock, retry } from "$lib/clock/mod.ts";
import { type Controller, exclusive, shared } from "$lib/cosi/mod.ts";
import { requestedSans, sans } from "$lib/pki/mod.ts";
import { type Cloud, configIn, type PlatformFacts, type PlatformIo } from "$lib/platform/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import {
  PLATFORM_METADATA,
  PlatformMetadata,
  ProblemResource,
  putProblems,
} from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { UserDataSource } from "../config/load.ts";
import type { SavedConfig } from "../config/store.ts";
import type { MetaStore } from "../disk/meta.ts";
import type { Phase } from "../init/sequencer.ts";
import type { Attempt } from "./io.ts";

/** How long a boot tries: a new machine, and one that has the metadata of an earlier boot. */
const WAIT_MS = { first: 70_000, saved: 10_000 } as const;
const PAUSE_MS = 1_000;
/** The period of later attempts. */
const RETRY_MS = 30_000;
const FILE = "platform.json";
const MAX_FILE_BYTES = 1 << 20;

/** The content of `FILE`. */
interface SavedFacts {
  readonly platform: string;
  readonly facts: PlatformFacts;
  /** Whether the facts come from a volume on a disk, which only the first boot trusts. */
  readonly isFinal: boolean;
}

export interface MetadataDeps {
  readonly cloud: Cloud;
  readonly io: (attempt: Attempt) => PlatformIo;
  readonly saved: Pick<SavedConfig, "available" | "read" | "readFile" | "saveFile">;
  /** Returns META, which outlasts a reset of STATE. */
  readonly meta?: () => Pick<MetaStore, "read" | "write"> | undefined;
  /** Has a value once the machine has a configuration. */
  readonly running: Latest<unknown>;
  /** Receives the facts, for networkd and the certificates. */
  readonly facts: Latest<PlatformFacts>;
  readonly clock: Clock;
  readonly log: (line: string) => void;
}

/** Reads the facts and the user data, and reports to the platform. */
export class Metadata implements UserDataSource {
  readonly #changed = new Latest(true);
  readonly #faults = new Map<Problem["code"], string>();
  /** The newest facts, of this boot or an earlier one. */
  #known: SavedFacts | undefined;
  /** Whether an earlier boot may have run pods, which can put any label on their volumes. */
  #hasRun = false;
  /** Whether disks are distrusted, because the metadata did not come from one before a reset. */
  #ignoresDisks = false;
  #report: "later" | "due" | "done" = "later";

  constructor(readonly deps: MetadataDeps) {}

  /** Uses the saved facts until it has read new ones. A failure becomes a problem. */
  async load(signal: AbortSignal): Promise<void> {
    const { cloud, facts, saved, log } = this.deps;
    this.#known = await this.#readSaved();
    this.#hasRun = await saved.read().then((bytes) => bytes !== undefined, () => true);
    facts.set(this.#known?.facts ?? { network: cloud.firstNetwork ?? {} });
    if (this.#hasRun && this.#known?.isFinal) return log("using the metadata from the first boot");
    const mark = this.#hasRun ? false : await this.deps.meta?.()?.read("ignoresDisks");
    this.#ignoresDisks = mark === true;
    if (mark) log("ignoring metadata volumes other than CDs because this machine was reset");
    const limitMs = this.#known && this.#hasRun ? WAIT_MS.saved : WAIT_MS.first;
    await this.#refresh(signal, limitMs);
  }

  async read(signal: AbortSignal): Promise<Uint8Array> {
    // Without its name and its network, a new node would join the cluster as another one.
    const fault = this.#faults.get("platform.noMetadata");
    if (fault !== undefined) throw new Error(fault);
    if (this.#mayBeForged()) throw new Error("Cannot use the user data: pods can modify it");
    const attempt = { signal, acceptsDisk: () => !this.#hasRun && !this.#ignoresDisks };
    const limitMs = this.#hasRun ? WAIT_MS.saved : this.#report === "later" ? WAIT_MS.first : 0;
    return await configIn(
      await this.#retry((io) => this.deps.cloud.userData(io), attempt, limitMs),
    );
  }

  refuse(reason: string): void {
    if (this.#faults.has("platform.noMetadata")) return;
    this.#setFault("platform.noUserData", reason);
    this.#requestReport();
  }

  /** Call this when STATE has the configuration. An installation or encryption has formatted it. */
  async finish(): Promise<void> {
    await this.#save();
    this.#requestReport();
  }

  /**
   * Call this when the pods have stopped, and before STATE is erased: the next boot is a first one.
   */
  async prepareReset(signal: AbortSignal): Promise<void> {
    const { cloud, io, meta } = this.deps;
    await cloud.eraseChanges?.(io({ signal, acceptsDisk: () => false }), this.#known?.facts);
    await meta?.()?.write("ignoresDisks", !this.#known?.isFinal);
  }

  /** Returns whether pods can write all metadata of this platform, and may have run. */
  #mayBeForged(): boolean {
    const { cloud, running } = this.deps;
    return cloud.eraseChanges !== undefined && (this.#hasRun || running.value !== undefined);
  }

  /**
   * Schedules the report that the machine is ready. Azure then removes the CD with the user data,
   * so that must be saved or no longer needed by now.
   */
  #requestReport(): void {
    if (this.#report !== "later") return;
    this.#report = "due";
    this.#changed.set(true);
  }

  /** Returns the controller that publishes the facts and problems, and repeats what has failed. */
  controller(): Controller {
    const { cloud, facts, running, clock } = this.deps;
    const changes = [this.#changed, facts, running];
    let retryAtMs: number | undefined;
    const publish: Controller["run"] = async (rt) => {
      for (const change of changes) rt.wakeOn(change);
      for await (const pass of rt.passes()) {
        const isDue = clock.monotonic() >= (retryAtMs ?? Infinity);
        if (isDue) retryAtMs = undefined;
        if (isDue && this.#faults.has("platform.noMetadata")) await this.#refresh(rt.signal, 0);
        if (isDue || !this.#faults.has("platform.notReported")) await this.#sendReport(rt.signal);
        if (running.value) this.#faults.delete("platform.noUserData");
        if (facts.value) {
          const { network: { hostname = "" }, externalNames = [], providerId = "" } = facts.value;
          const spec = { platform: cloud.name, hostname, externalNames, providerId };
          await pass.put(PlatformMetadata, PLATFORM_METADATA, spec);
        }
        const problems = [...this.#faults].map(([code, detail]) => ({ code, subject: "", detail }));
        await putProblems(pass, problems);
        if (problems.every(({ code }) => code === "platform.noUserData")) continue;
        retryAtMs ??= clock.monotonic() + RETRY_MS;
        pass.requeueAfter(Math.max(1, Math.ceil(retryAtMs - clock.monotonic())));
      }
    };
    return {
      name: "runtime.PlatformMetadataController",
      inputs: [],
      outputs: [exclusive(PlatformMetadata), shared(ProblemResource)],
      run: publish,
    };
  }

  async #sendReport(signal: AbortSignal): Promise<void> {
    const { cloud, io, log } = this.deps;
    if (this.#report !== "due" || !cloud.reportReady) return;
    try {
      await cloud.reportReady(io({ signal, acceptsDisk: () => false }));
      this.#report = "done";
      this.#faults.delete("platform.notReported");
      log(`reported to ${cloud.name} that the machine is ready`);
    } catch (error) {
      this.#faults.set("platform.notReported", messageOf(error));
    }
  }

  async #refresh(signal: AbortSignal, limitMs: number): Promise<void> {
    const { cloud, facts, running, log } = this.deps;
    if (this.#mayBeForged()) {
      log(`not rereading the ${cloud.name} metadata because pods can modify it`);
      return this.#setFault("platform.noMetadata", undefined);
    }
    let isFinal = false;
    const acceptsDisk = () => isFinal = !this.#hasRun && !this.#ignoresDisks && !running.value;
    try {
      const read = await this.#retry((io) => cloud.facts(io), { signal, acceptsDisk }, limitMs);
      // With an invalid name, the node would get no certificate for its API.
      requestedSans(sans(read.externalNames ?? []));
      this.#known = { platform: cloud.name, facts: read, isFinal };
      facts.set(read);
      this.#setFault("platform.noMetadata", undefined);
      log(`${cloud.name} metadata: hostname ${read.network.hostname || "not set"}`);
      await this.#save();
    } catch (error) {
      signal.throwIfAborted();
      const state = this.#known ? "; the node is using metadata from a previous boot" : "";
      this.#setFault("platform.noMetadata", messageOf(error) + state);
    }
  }

  /** Repeats `read` for up to `limitMs`, unless the metadata is damaged. */
  async #retry<T>(read: (io: PlatformIo) => Promise<T>, attempt: Attempt, limitMs: number) {
    const { clock, io, log } = this.deps;
    const logFault = logChanges(log);
    return await retry(() => read(io(attempt)), {
      isRetriable: (error) => !(error instanceof SyntaxError),
      onRetry: (error) => logFault(`no metadata yet, trying again: ${messageOf(error)}`),
      pauseMs: PAUSE_MS,
      limitMs: limitMs - PAUSE_MS,
      signal: attempt.signal,
      clock,
    });
  }

  #setFault(code: Problem["code"], detail: string | undefined): void {
    if (detail === undefined) this.#faults.delete(code);
    else this.#faults.set(code, detail);
    this.#changed.set(true);
  }

  async #readSaved(): Promise<SavedFacts | undefined> {
    const { cloud, saved, log } = this.deps;
    try {
      const found: SavedFacts | null = JSON.parse(
        await saved.readFile(FILE, MAX_FILE_BYTES) ?? "null",
      );
      return found?.platform === cloud.name && found.facts.network ? found : undefined;
    } catch (error) {
      log(`Cannot read the saved metadata: ${messageOf(error)}`);
      return undefined;
    }
  }

  /**
   * Saves the facts on STATE. It only logs errors, because the machine can run without the copy.
   */
  async #save(): Promise<void> {
    const { saved, log } = this.deps;
    const text = JSON.stringify(this.#known);
    if (!saved.available || !this.#known || text === JSON.stringify(await this.#readSaved())) {
      return;
    }
    await saved.saveFile(FILE, text).catch((error) =>
      log(`Cannot save the metadata: ${messageOf(error)}`)
    );
  }
}

const TASKS = { load: "loadMetadata", finish: "finishMetadata", prepareReset: "resetMetadata" };

/** Returns the phase of a sequence that calls a method of `metadata`, or none outside of clouds. */
export function metadataPhases(metadata: Metadata | undefined, step: keyof typeof TASKS): Phase[] {
  if (!metadata) return [];
  const task = { name: TASKS[step], run: (signal: AbortSignal) => metadata[step](signal) };
  return [{ name: "platform", tasks: [task] }];
}
