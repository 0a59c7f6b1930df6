/**
 * `cluster.backup`. The leader of etcd saves the backups, and each control plane watches their age.
 * The newest one that the cluster has scheduled and signed says when the next is due, so a reboot
 * or an election loses nothing.
 */
import { isDeepStrictEqual } from "node:util";
import { type BackupJob, type BackupKind, type BackupResult, signingKey } from "$lib/backup/mod.ts";
import { type Clock, SerialQueue, systemClock, unlessAborted } from "$lib/clock/mod.ts";
import {
  encodeSecrets,
  existingClusterSecrets,
  isControlPlane,
  type MachineConfig,
  parseConfig,
} from "$lib/config/mod.ts";
import { type Controller, shared, weak } from "$lib/cosi/mod.ts";
import { checkHealth, type MemberStatus, memberStatus } from "$lib/etcd/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { ACTIVE_CONFIG, ProblemResource, putProblems } from "$lib/resources/mod.ts";
import { describeEnd, Latest, type ProcessLauncher, textLines } from "$lib/service/mod.ts";
import { formatDuration, messageOf } from "$lib/text/mod.ts";
import { type ConfigStore, MachineConfigResource } from "../config/store.ts";
import { outsideOptions, programEnvironment } from "../settings/environment.ts";
import type { Setting } from "../settings/setting.ts";
import type { EtcdAccess } from "./access.ts";

type Settings = BackupJob["settings"];

/**
 * How often a node asks etcd for its leader, and looks at the bucket with and without a problem.
 */
const PERIOD_MS = { etcd: 10_000, failing: 20_000, healthy: 5 * 60_000 } as const;
/** Time limits of a job that may save a backup, and of any other. */
const LIMIT_MS = { save: 60 * 60_000, look: 60_000 } as const;

const NO_SIGNING_KEY = {
  detail: "the cluster has no key to sign backups with",
  remedy: "set the same cluster.secretboxEncryptionSecret on all control plane nodes",
};

/** Returns `cluster.backup` with its defaults, if this machine uses it. */
function backupSettings(config: MachineConfig | undefined): Settings | undefined {
  const backup = config && isControlPlane(config) ? config.cluster.backup : undefined;
  return backup && { interval: 60 * 60_000, keep: 48, ...backup };
}

/** The result of the last job. */
interface Seen extends BackupResult {
  /** Identifies the settings and the cluster to which the result applies. */
  readonly subject: string;
  /** The time of the newest backup, or since when this node has seen none. */
  readonly lastMs: number;
  /** Monotonic times between which the next job starts. */
  readonly earliestMs: number;
  readonly latestMs: number;
}

export interface BackupDeps {
  readonly config: Pick<ConfigStore, "running" | "pending">;
  readonly access: Pick<EtcdAccess, "local" | "target">;
  readonly launcher: ProcessLauncher<"backup">;
  readonly log: (line: string) => void;
}

export class Backups {
  readonly #seen = new Latest<Seen>();
  /** Resolves when the last job has ended. Only one job may save at a time. */
  readonly #queue = new SerialQueue();

  constructor(readonly deps: BackupDeps, readonly clock: Clock = systemClock) {}

  get #settings(): Settings | undefined {
    return backupSettings(this.deps.config.running.value?.config);
  }

  /** The time of the newest backup that this node has seen. */
  get newestMs(): number | undefined {
    return this.#settings && this.#seen.value?.newest?.timeMs;
  }

  /** Saves a backup. Returns undefined if none is configured. @throws {Error} without a quorum */
  async saveNow(
    kind: Exclude<BackupKind, "scheduled">,
    signal: AbortSignal,
  ): Promise<BackupResult | undefined> {
    const settings = this.#settings;
    if (!settings) return undefined;
    using etcd = await this.deps.access.local();
    // The data of a member that is cut off must not become the newest backup.
    await checkHealth(etcd, { signal });
    return await this.#update(settings, await memberStatus(etcd, { signal }), kind, signal);
  }

  /** Tests the bucket only in the trial of its own change, so that an outage undoes no other. */
  readonly setting: Setting<Settings | undefined> = {
    name: "backup",
    needsBoot: true,
    plan: backupSettings,
    apply: async (settings, _previous, signal) => {
      const before = this.deps.config.pending.value?.trial?.rollback;
      if (!settings || before === undefined) return;
      if (isDeepStrictEqual(settings, backupSettings(parseConfig(before).config))) return;
      const job = { settings, folder: "write-test", testsWrite: true };
      const { fault } = await this.#run(job, signal);
      return fault ? [{ code: "config.backupRefused", subject: "", ...fault }] : [];
    },
  };

  readonly controller: Controller = {
    name: "etcd.BackupController",
    inputs: [weak(MachineConfigResource, ACTIVE_CONFIG)],
    outputs: [shared(ProblemResource)],
    run: async (rt) => {
      rt.wakeOn(this.#seen);
      for await (const pass of rt.passes()) {
        if (!this.#settings) continue;
        await putProblems(pass, await this.reconcile(rt.signal));
        pass.requeueAfter(PERIOD_MS.etcd);
      }
    },
  };

  /** Runs a job if it is time for one, and returns the problems. */
  async reconcile(signal: AbortSignal): Promise<Problem[]> {
    const { clock, deps: { access, config } } = this;
    // etcd reports its own problems.
    using etcd = await access.local().catch(() => undefined);
    const status = etcd && await memberStatus(etcd, { signal }).catch(() => undefined);
    const settings = this.#settings;
    if (!settings || !status) return [];
    const oldMs = 2 * settings.interval;
    let seen = this.#seenFor(settings, status);
    // A rollback could not bring back what a smaller `keep` has deleted.
    if (!seen && config.pending.value?.trial) return [];
    const dueMs = status.leader === status.memberId
      ? (seen?.scheduledMs ?? -Infinity) + settings.interval
      : (seen?.newest?.timeMs ?? -Infinity) + oldMs;
    const isDue = seen?.fault || clock.now() >= dueMs;
    if (!seen || clock.monotonic() >= (isDue ? seen.earliestMs : seen.latestMs)) {
      seen = await this.#update(settings, status, "scheduled", signal);
    }
    const { fault, lastMs, newest } = seen;
    const problems: Problem[] = fault ? [{ code: "backup.failed", subject: "", ...fault }] : [];
    if (clock.now() < lastMs + oldMs) return problems;
    const detail =
      `${
        newest ? `the newest signed backup is ${newest.name}` : "no signed backup has been found"
      }` +
      `, and cluster.backup.interval is ${formatDuration(settings.interval)}`;
    return [...problems, { code: "backup.old", subject: "", detail }];
  }

  #seenFor(settings: Settings, { clusterId }: MemberStatus): Seen | undefined {
    const seen = this.#seen.value;
    return seen?.subject === JSON.stringify([settings, clusterId]) ? seen : undefined;
  }

  #update(settings: Settings, status: MemberStatus, kind: BackupKind, signal: AbortSignal) {
    const { clock, deps: { access, config, log } } = this;
    return this.#queue.run(async (): Promise<Seen> => {
      const before = this.#seenFor(settings, status);
      const running = config.running.value!.config;
      const clusterName = running.cluster.clusterName ?? "";
      const secrets = encodeSecrets(existingClusterSecrets(running));
      const source = kind !== "scheduled" || status.leader === status.memberId
        ? { kind, clusterName, secrets, etcd: await access.target() }
        : undefined;
      const folder = `${BigInt(status.clusterId).toString(16).padStart(16, "0")}/`;
      const startMs = clock.monotonic();
      const job = { settings, folder, source, testsWrite: !!before?.fault };
      const result = await this.#run(job, signal);
      const { fault, scheduledMs, newest = fault && before?.newest } = result;
      if (fault && fault.detail !== before?.fault?.detail) log(fault.detail);
      const endMs = clock.monotonic();
      const seen = {
        subject: JSON.stringify([settings, status.clusterId]),
        fault,
        newest,
        scheduledMs,
        lastMs: newest?.timeMs ?? before?.lastMs ?? clock.now(),
        // A large upload that fails at its end must not keep the machine busy.
        earliestMs: endMs + Math.max(PERIOD_MS.failing, endMs - startMs),
        latestMs: endMs + PERIOD_MS.healthy,
      };
      this.#seen.set(seen);
      return seen;
    });
  }

  /** @throws the reason of `signal`, which kills the process */
  async #run(
    job: Omit<BackupJob, "http" | "signingKey">,
    signal: AbortSignal,
  ): Promise<BackupResult> {
    const { config, launcher, log } = this.deps;
    const key = signingKey(config.running.value!.config.cluster);
    if (!key) return { fault: NO_SIGNING_KEY };
    const limit = AbortSignal.timeout(job.source ? LIMIT_MS.save : LIMIT_MS.look);
    const env = programEnvironment(config.running.value?.config);
    const http = await outsideOptions(job.settings.s3.endpoint, env);
    const child = await launcher.launch("backup");
    const ended = Promise.all([
      child.status,
      Array.fromAsync(textLines(child.stdout!)),
      Array.fromAsync(textLines(child.stderr!), (line) => log(line)),
      // If it cannot read, its status says why.
      Response.json({ ...job, http, signingKey: key }).body!.pipeTo(child.stdin!).catch(() => {}),
    ]);
    try {
      const [status, [line]] = await unlessAborted(ended, AbortSignal.any([signal, limit]));
      return line
        ? JSON.parse(line)
        : { fault: { detail: `the backup process ${describeEnd(status)}` } };
    } catch (error) {
      child.kill("SIGKILL");
      signal.throwIfAborted();
      return { fault: { detail: limit.aborted ? "the backup timed out" : messageOf(error) } };
    }
  }
}
