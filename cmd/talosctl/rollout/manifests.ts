/**
 * Undoes the manifests of a run. Nodes revert changed objects when they get their previous
 * configuration, but they never delete one.
 */
import { pollUntil, retry } from "$lib/clock/mod.ts";
import { describeObject, type KubeClient, type KubeObject } from "$lib/kube/mod.ts";
import { MANIFESTS_APPLIED, ManifestStatus } from "$lib/resources/mod.ts";
import { limitedList, messageOf, printable, quoted } from "$lib/text/mod.ts";
import { getSpec } from "../client/resources.ts";
import { readChanges } from "../nodes/config_verdict.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import { ManifestLog } from "./manifest_log.ts";
import {
  addedName,
  type AddedObject,
  deleteCommand,
  findAdded,
  objectKey,
  removeAdded,
} from "./manifest_objects.ts";
import { type Member, POLL_MS } from "./state.ts";
import { changedFields, type Step } from "./step.ts";

/** The fields that can add objects to the cluster. */
const MANIFEST_FIELDS = new RegExp(
  String.raw`^cluster\.(extraManifest|inlineManifests|externalCloudProvider|network\.cni|` +
    String.raw`(proxy|coreDNS)\.disabled)`,
);
/** How long to wait for the nodes to apply their manifests, and for an API server. */
const WAIT_MS = 30_000;
const MAX_NAMED = 10;
const KUBECTL_WARNING = "Before you run kubectl, check that its current context is this cluster.";

/** The objects of manifests that are still in the cluster. */
export interface Leftovers {
  /** Whether the user has to decide about some of them. */
  readonly needsUser: boolean;
  readonly lines: readonly string[];
  readonly commands: readonly string[];
}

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
  /** When the first of them has accepted the change, by its own clock. */
  #startMs: number | undefined;
  /** Why some manifests of the run may be unknown. */
  #readFault: string | undefined;

  constructor(readonly deps: ManifestUndoDeps) {}

  /** Runs the work of a step, and notes which manifests its node gets. */
  async follow(step: Step, work: () => Promise<void>): Promise<void> {
    const member = this.#controlPlanes().find(({ name }) => name === step.host);
    const addsObjects = changedFields(step).some((field) => MANIFEST_FIELDS.test(field));
    if (!member || !addsObjects) return await work();
    if (this.#hosts.size === 0) {
      // Objects of a manifest that is missing here are still protected by their age.
      await Promise.allSettled(this.#controlPlanes().map((node) => this.#before.read(node)));
    }
    this.#hosts.add(member.name);
    const history = await readChanges(member.client()).catch(() => undefined);
    const localMs = Date.now();
    try {
      await this.#during.during(member, work);
    } finally {
      this.#startMs ??= await acceptedMs(member, history?.at(-1)?.number) ?? localMs;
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
    // A node may have fetched one of its previous manifests only during the run.
    await Promise.allSettled(this.#controlPlanes().map((node) => this.#before.read(node)));
    return await this.#withAdded(async (kube, added) => {
      const { signal, say } = this.deps;
      const left: AddedObject[] = [];
      for (const object of added) {
        const isRemovable = object.action === "delete" || object.action === "release";
        const isRemoved = isRemovable && await removeAdded(kube, object, { signal })
          .then(() => true, (error) => {
            signal.throwIfAborted();
            say(`warning: ${addedName(object)}: ${quoted(messageOf(error))}`);
            return false;
          });
        const verb = object.action === "delete" ? "deleted" : "removed the manifest's fields from";
        if (isRemoved) say(`${verb} ${addedName(object)}`);
        else left.push(object);
      }
      return leftovers(left);
    });
  }

  /** Returns all that the run has added, for a run that stops without an undo. */
  async list(): Promise<Leftovers> {
    if (this.#hosts.size === 0) return NO_LEFTOVERS;
    await this.beforeUndo();
    return await this.#withAdded((_, added) => Promise.resolve(leftovers(added)));
  }

  async #withAdded(
    work: (kube: KubeClient, added: readonly AddedObject[]) => Promise<Leftovers>,
  ): Promise<Leftovers> {
    const { kubernetes, signal } = this.deps;
    if (!kubernetes) return unknown("This command has no access to Kubernetes");
    if (this.#readFault !== undefined) {
      return unknown(`Cannot read the manifests of the run: ${quoted(this.#readFault)}`);
    }
    const objects = this.#newObjects();
    if (objects.length === 0) return NO_LEFTOVERS;
    try {
      const kube = await kubernetes();
      const find = () => findAdded(kube, objects, this.#startMs!, { signal });
      const added = await retry(find, { pauseMs: POLL_MS, limitMs: WAIT_MS, signal });
      return await work(kube, added);
    } catch (error) {
      signal.throwIfAborted();
      const names = printable(limitedList(objects.map(describeObject), MAX_NAMED));
      return unknown(`Cannot look up ${names}: ${quoted(messageOf(error))}`);
    }
  }

  #newObjects(): KubeObject[] {
    const objects = new Map(this.#during.objects().map((object) => [objectKey(object), object]));
    for (const object of this.#before.objects()) objects.delete(objectKey(object));
    return [...objects.values()];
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
    return this.deps.members().filter(({ isControlPlane }) => isControlPlane);
  }
}

/** Returns the time of the change that has followed the one with this number, if that is known. */
async function acceptedMs(member: Member, number: number | undefined): Promise<number | undefined> {
  if (number === undefined) return undefined;
  const history = await readChanges(member.client()).catch(() => []);
  const time = history.find((change) => change.number > number)?.time;
  return time === undefined ? undefined : Date.parse(time);
}

function unknown(fault: string): Leftovers {
  const line = `${fault}; delete the objects that the new manifests have created`;
  return { needsUser: true, lines: [line], commands: [] };
}

function leftovers(objects: readonly AddedObject[]): Leftovers {
  const created = objects.filter(({ action }) => action === "delete" || action === "name");
  const changed = objects.filter((object) => !created.includes(object));
  const line = (text: string, some: readonly AddedObject[]) =>
    some.length === 0 ? [] : [`${text}: ${limitedList(some.map(addedName), MAX_NAMED)}`];
  return {
    needsUser: created.length > 0,
    lines: [
      ...line("The manifests have created these objects, which are still there", created),
      ...line(
        "These objects are older than the run, and keep the values of the manifests",
        changed,
      ),
      ...created.length > 0 ? [KUBECTL_WARNING] : [],
    ],
    commands: created.map(deleteCommand),
  };
}
