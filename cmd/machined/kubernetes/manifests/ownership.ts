/** Decides which fields of an existing object a manifest may change. */
import {
  FIELD_MANAGER,
  fieldAt,
  type KubeObject,
  type ManagedFields,
  type Metadata,
  ownedValues,
  ownEntry,
  REVISION_ANNOTATIONS,
} from "$lib/kube/mod.ts";
import type { AppliedRecord, AppliedRecords } from "./applied_records.ts";

const DATA = ".data.";
const REVISION_PATHS = REVISION_ANNOTATIONS.map((name) => `.metadata.annotations.${name}`);

export class Ownership {
  readonly #record: AppliedRecord | undefined;
  readonly #manifest: string;
  /**
   * Our fields before the manifest's last change, which a user may have reverted. Undefined until
   * the manifest changes again, so that a reboot doesn't bring the reverted change back.
   */
  readonly #previous: AppliedRecord["fields"] | undefined;
  readonly #own: ReadonlyMap<string, unknown>;
  /** The fields that other clients maintain with server-side apply. */
  readonly #appliedByOthers: ReadonlyMap<string, unknown>;

  /** @param live the object in the cluster, or undefined if it doesn't exist */
  constructor(
    manifest: KubeObject,
    readonly live: KubeObject | undefined,
    record: AppliedRecord | undefined,
    readonly digest: AppliedRecords["digest"],
  ) {
    // A record says nothing about an object that was deleted and created again.
    this.#record = record?.uid === live?.metadata["uid"] ? record : undefined;
    this.#manifest = digest(manifest);
    const isChanged = this.#record?.manifest !== this.#manifest;
    this.#previous = isChanged ? this.#record?.previousFields : undefined;
    this.#own = ownedValues(live, live && ownEntry(live));
    const appliers = otherEntries(live).filter(({ operation }) => operation === "Apply");
    this.#appliedByOthers = valuesOf(live, appliers);
  }

  /**
   * Whether a field that another client owns has only been set back to a value of ours, for example
   * by `kubectl rollout undo`. Leaving it alone would block every later change to it.
   */
  isSetBack(path: string): boolean {
    // Helm or Flux has taken over the field without changing it.
    if (this.#own.has(path) && this.#appliedByOthers.has(path)) return false;
    const ours = [...this.#record?.fields[path] ?? [], ...this.#previous?.[path] ?? []];
    return ours.includes(this.digest(fieldAt(this.live, path)));
  }

  /** Returns the fields that we have applied and another client has deleted since. */
  deletedFields(): string[] {
    const paths = Object.keys(this.#currentRecord()?.fields ?? {});
    // Deleting a field that our last change added only sets it back.
    return paths.filter((path) => !this.#previous || path in this.#previous)
      .filter((path) => fieldAt(this.live, path) === undefined);
  }

  /**
   * Returns the values, by key, that another client has written to a Secret without owning them.
   * That happens when it applies `stringData`, because Kubernetes stores `data`. Only includes the
   * keys that our apply would change: those in `wanted`, and those that we own and would remove.
   */
  unownedSecretValues(wanted: KubeObject): Map<string, unknown> {
    if (wanted.apiVersion !== "v1" || wanted.kind !== "Secret") return new Map();
    const foreign = otherEntries(this.live);
    const others = valuesOf(this.live, foreign);
    const isOurs = (key: string) => {
      if (this.isSetBack(DATA + key)) return true;
      if (foreign.some((entry) => ownsStringData(entry, key))) return false;
      return this.#own.has(DATA + key) && !this.#currentRecord();
    };
    const entries = Object.entries(this.live?.["data"] ?? {}).filter(([key]) => {
      const isAffected = fieldAt(wanted, DATA + key) !== undefined || this.#own.has(DATA + key);
      return isAffected && !others.has(DATA + key) && !isOurs(key);
    });
    return new Map(entries);
  }

  /**
   * Returns the fields of other clients that a dry run has changed without a conflict. That happens
   * to a field in a list item that we remove, and to a field with two names.
   */
  lostFields(preview: KubeObject): string[] {
    const entries = otherEntries(this.live);
    const after = valuesOf(preview, entries);
    const changed = [...valuesOf(this.live, entries)].filter(([path, value]) => {
      if (typeof value !== "object") return after.get(path) !== value;
      // Clients can share a map or a list; if it's atomic, the API server reports a conflict.
      const item = path.slice(0, path.lastIndexOf("]") + 1);
      return !after.has(path) && fieldAt(preview, item) === undefined;
    });
    return changed.map(([path]) => path)
      .filter((path) => !REVISION_PATHS.includes(path) && !this.isSetBack(path));
  }

  /**
   * Returns the record after an apply.
   *
   * @param kept the fields of `wanted` in which other clients' values were kept
   */
  nextRecord(wanted: KubeObject, applied: KubeObject, kept: readonly string[]): AppliedRecord {
    const fields: Record<string, readonly string[]> = {};
    const lastDigests = (path: string) => this.#record?.fields[path] ?? [];
    const shared = this.#sharedFields(applied);
    const carried = [...this.unownedSecretValues(wanted).keys()].map((key) => DATA + key);
    for (const [path, value] of ownedValues(applied, ownEntry(applied))) {
      // A value doesn't become ours when the manifest catches up with it. Otherwise, undoing that
      // manifest would replace a password that the user has rotated.
      const isTheirs = carried.includes(path) || shared.has(path) && !this.isSetBack(path);
      fields[path] = isTheirs ? lastDigests(path) : [this.digest(value)];
    }
    for (const path of this.deletedFields()) fields[path] = lastDigests(path);
    for (const path of kept) {
      const digests = [...lastDigests(path).slice(0, 1), this.digest(fieldAt(wanted, path))];
      fields[path] = [...new Set(digests)];
    }
    const { uid = "" } = applied.metadata as Metadata;
    const time = ownEntry(applied)?.time ?? "";
    const last = this.#record;
    const previousFields = last?.manifest === this.#manifest ? last.previousFields : last?.fields;
    return { uid, time, manifest: this.#manifest, fields, ...previousFields && { previousFields } };
  }

  /** Returns undefined if a node has applied the object since, but failed to save its record. */
  #currentRecord(): AppliedRecord | undefined {
    // Our entry disappears when others have changed or deleted all of its fields.
    const time = this.live && ownEntry(this.live)?.time;
    return time === undefined || time === this.#record?.time ? this.#record : undefined;
  }

  /** Returns the fields whose values may have come from another client rather than from us. */
  #sharedFields(applied: KubeObject): Set<string> {
    const lacksRecord = !this.#currentRecord() && this.live && ownEntry(this.live);
    // talosctl patches kube-proxy's image itself, sometimes before a node applies it.
    const isProxy = applied.kind === "DaemonSet" && applied.metadata.name === "kube-proxy";
    if (lacksRecord || isProxy) return new Set();
    // Talos has created the bootstrap token from the same configuration.
    const clients = otherEntries(applied).filter(({ manager }) => manager !== FIELD_MANAGER);
    return new Set(valuesOf(applied, clients).keys());
  }
}

function otherEntries(object: KubeObject | undefined): ManagedFields[] {
  if (!object) return [];
  const own = ownEntry(object);
  const { managedFields = [] } = object.metadata as Metadata;
  return managedFields.filter((entry) => entry !== own);
}

function ownsStringData(entry: ManagedFields, key: string): boolean {
  return Object.hasOwn(entry.fieldsV1?.["f:stringData"] ?? {}, `f:${key}`);
}

function valuesOf(object: unknown, entries: readonly ManagedFields[]): Map<string, unknown> {
  return new Map(entries.flatMap((entry) => [...ownedValues(object, entry)]));
}
