/**
 * Undoes the manifests of a run. Nodes revert changed objects when they get their previous
 * configuration, but they never delete one.
 */
import { pollUntil } from "$lib/clock/mod.ts";
import { describeObject, type KubeClient } from "$lib/kube/mod.ts";
import { MANIFESTS_APPLIED, ManifestStatus } from "$lib/resources/mod.ts";
import { limitedList, messageOf, printable, quoted } from "$lib/text/mod.ts";
import { getSpec } from "../client/resources.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import {
  type Leftovers,
  listLeftovers,
  type ManifestChange,
  undoObjects,
} from "./manifest_leftovers.ts";
import { ManifestLog } from "./manifest_log.ts";
import { ManifestSnapshot } from "./manifest_snapshot.ts";
import { type Member, ownControlPlanes, POLL_MS } from "./state.ts";
import { changedFields, type Step } from "./step.ts";

/** The fields that can add objects to the cluster. */
const MANIFEST_FIELDS = new RegExp(
  String.raw`^cluster\.(extraManifest|inlineManifests|externalCloudProvider|network\.cni|` +
    String.raw`(proxy|coreDNS)\.disabled)`,
);
/** How long to wait for the nodes to apply their manifests. */
const WAIT_MS = 30_000;
/** The timeout for each read of the snapshot. The rollout may be the repair for Kubernetes. */
const READ_MS = 10_000;
const MAX_NAMED = 10;

const NO_LEFTOVERS: Leftovers = { needsUser: false, lines: [], commands: [] };

export interface ManifestUndoDeps extends Pick<WaitOptions, "signal" | "say"> {
  readonly members: () => readonly Member[];
  /** Undefined for a command that changes no manifests. */
  readonly kubernetes?: (() => Promise<KubeClient>) | undefined;
}

export class ManifestUndo {
  readonly #before = new ManifestLog();
  readonly #during = new ManifestLog();
  /** The control planes whose manifests the run has changed, or tried to. */
  readonly #hosts = new Set<string>();
  /** Undefined if Kubernetes didn't respond before the first change. */
  #source: { readonly kube: KubeClient; readonly snapshot: ManifestSnapshot } | undefined;
  /** Why some manifests of the run may be unknown. */
  #readFault: string | undefined;

  constructor(readonly deps: ManifestUndoDeps) {}

  /** Runs the work of a step, and notes which manifests its node gets. */
  async follow(step: Step, work: () => Promise<void>): Promise<void> {
    const member = this.#controlPlanes().find(({ name }) => name === step.host);
    const addsObjects = changedFields(step).some((field) => MANIFEST_FIELDS.test(field));
    if (!member || !addsObjects) return await work();
    if (this.#hosts.size === 0) await this.#start();
    this.#hosts.add(member.name);
    // A step can take longer than Kubernetes keeps old revisions, so copy objects as they show up.
    const ended = new AbortController();
    const signal = AbortSignal.any([this.deps.signal, ended.signal]);
    const captureOnce = () => this.#capture(signal).then(() => false);
    const captures = pollUntil(captureOnce, { pauseMs: POLL_MS, signal }).catch(() => {});
    try {
      await this.#during.during(member, work);
    } finally {
      ended.abort();
      await captures;
      await this.#capture(this.deps.signal);
    }
  }

  /** Reads the manifests once more, because a download can end after its step. */
  async beforeUndo(): Promise<void> {
    const changed = this.#controlPlanes().filter(({ name }) => this.#hosts.has(name));
    const reads = await Promise.allSettled(changed.map((member) => this.#during.read(member)));
    const failures = reads.filter((read) => read.status === "rejected");
    const hasNone = failures.length > 0 && failures.length === reads.length;
    this.#readFault = hasNone ? messageOf(failures[0]!.reason) : undefined;
  }

  /** Removes what the run has added. All control planes must have their previous configuration. */
  async undo(): Promise<Leftovers> {
    if (this.#hosts.size === 0) return NO_LEFTOVERS;
    await this.#untilApplied();
    const changed = this.#during.objects(this.#before);
    // A node may have fetched one of its previous manifests only during the run.
    await Promise.allSettled(this.#controlPlanes().map((node) => this.#before.read(node)));
    return await this.#withChange(changed, (kube, change) => undoObjects(kube, change, this.deps));
  }

  /** Returns all that the run has added, for a run that stops without an undo. */
  async list(): Promise<Leftovers> {
    if (this.#hosts.size === 0) return NO_LEFTOVERS;
    await this.beforeUndo();
    const changed = this.#during.objects(this.#before);
    const { signal } = this.deps;
    return await this.#withChange(changed, (kube, change) => listLeftovers(kube, change, signal));
  }

  async #start(): Promise<void> {
    const { kubernetes, signal, say } = this.deps;
    // If a manifest is missing here, the snapshot still protects its objects.
    await Promise.allSettled(this.#controlPlanes().map((node) => this.#before.read(node)));
    if (!kubernetes) return;
    try {
      const kube = await kubernetes();
      const snapshot = await ManifestSnapshot.start(kube, { signal, timeoutMs: READ_MS });
      this.#source = { kube, snapshot };
    } catch (error) {
      signal.throwIfAborted();
      say(
        "warning: cannot reach the Kubernetes API, so undoing the rollout would not delete " +
          `objects created by new manifests: ${quoted(messageOf(error))}`,
      );
    }
    await this.#capture(signal);
  }

  /** Ignores errors, because an undo tries again and reports each object that has no copy. */
  async #capture(signal: AbortSignal): Promise<void> {
    if (!this.#source) return;
    const { kube, snapshot } = this.#source;
    const objects = [...this.#before.objects(), ...this.#during.objects(this.#before)];
    await snapshot.capture(kube, objects, { signal, timeoutMs: READ_MS }).catch(() => {});
  }

  async #withChange(
    changed: ManifestChange["changed"],
    work: (kube: KubeClient, change: ManifestChange) => Promise<Leftovers>,
  ): Promise<Leftovers> {
    const { kubernetes, signal } = this.deps;
    if (!kubernetes) return unknown("This command has no access to Kubernetes");
    if (this.#readFault !== undefined) {
      return unknown(`Cannot read the rollout's manifests: ${quoted(this.#readFault)}`);
    }
    if (changed.length === 0 && !this.#source) return NO_LEFTOVERS;
    const change = { previous: this.#before.objects(), changed, snapshot: this.#source?.snapshot };
    try {
      return await work(await kubernetes(), change);
    } catch (error) {
      signal.throwIfAborted();
      if (changed.length === 0) return NO_LEFTOVERS;
      const names = printable(limitedList(changed.map(describeObject), MAX_NAMED));
      return unknown(`Cannot look up ${names}: ${quoted(messageOf(error))}`);
    }
  }

  /** A node that is still applying the manifests of the run would create their objects again. */
  async #untilApplied(): Promise<void> {
    const hasApplied = async (member: Member) => {
      const count = await new ManifestLog().read(member);
      const status = await getSpec(member.client(), ManifestStatus, MANIFESTS_APPLIED);
      return status?.manifestsApplied.length === count;
    };
    const changed = this.#controlPlanes().filter(({ name }) => this.#hosts.has(name));
    const attempts = { pauseMs: POLL_MS, limitMs: WAIT_MS, signal: this.deps.signal };
    await Promise.all(
      changed.map((member) => pollUntil(() => hasApplied(member).catch(() => false), attempts)),
    );
  }

  #controlPlanes(): Member[] {
    return ownControlPlanes(this.deps.members());
  }
}

function unknown(fault: string): Leftovers {
  const line = `${fault}; check which objects the new manifests have created or changed`;
  return { needsUser: true, lines: [line], commands: [] };
}
