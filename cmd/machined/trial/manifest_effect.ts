/**
 * Fails the trial of a change to manifests if another owner keeps it from taking effect. A URL's
 * objects are only known after the download. The add-ons were checked before the change, but a busy
 * API server only causes a warning there.
 */
import { isUnder, type MachineConfig, type PlannedChange } from "$lib/config/mod.ts";
import { sameValue } from "$lib/cosi/mod.ts";
import type { KubeObject } from "$lib/kube/mod.ts";
import { limitItems, messageOf } from "$lib/text/mod.ts";
import type { HealthyParts } from "../config/state.ts";
import type { ConfigStore } from "../config/store.ts";
import { blockedChanges } from "../kubernetes/manifests/blocked_changes.ts";
import {
  type AddonHost,
  blockedByOwners,
  openAddonCluster,
  readUserObjects,
} from "../kubernetes/manifests/host.ts";
import type { Regression } from "./health.ts";

const MANIFEST_FIELDS = [
  ["cluster", "inlineManifests"],
  ["cluster", "extraManifests"],
  ["cluster", "externalCloudProvider"],
  ["cluster", "network", "cni"],
];
/** Each changed object takes a few requests, and a manifest can have hundreds. */
const CHECK_MS = 90_000;
const MAX_NAMED = 3;

type Host = AddonHost & { readonly config: Pick<ConfigStore, "running"> };

export class ManifestEffect {
  /** The last configuration whose add-on settings need no further check. */
  #checkedConfig: MachineConfig | undefined;
  /** The objects before the change on trial. Undefined if it changes no manifest. */
  #before: readonly KubeObject[] | undefined;
  /** The objects that most recently passed the check. */
  #passed: readonly KubeObject[] | undefined;

  constructor(readonly host: Host, readonly open = openAddonCluster) {}

  /** @param isDuringTrial whether an earlier change is still on trial */
  async measure(plan: readonly PlannedChange[], isDuringTrial: boolean): Promise<void> {
    if (!isDuringTrial || !this.#checkedConfig) {
      this.#checkedConfig = this.host.config.running.value?.config;
    }
    if (isDuringTrial && this.#before) return;
    const changesManifests = plan.some(({ path }) =>
      MANIFEST_FIELDS.some((field) => isUnder(field, path) || isUnder(path, field))
    );
    this.#before = changesManifests ? await readUserObjects(this.host.runtime.state) : undefined;
    this.#passed = this.#before;
  }

  async regressions({ node, services }: HealthyParts, stopped: AbortSignal): Promise<Regression[]> {
    // If Kubernetes didn't work before the change, the trial must not wait for it.
    if (node === undefined || !services.includes("etcd")) return [];
    const regression = { layer: "workload", id: "manifests" } as const;
    try {
      const lines = [...await this.#blockedAddons(), ...await this.#blockedUserObjects(stopped)];
      if (lines.length === 0) return [];
      return [{ ...regression, text: limitItems(lines, MAX_NAMED).join("; "), isFinal: true }];
    } catch (error) {
      return [{ ...regression, text: `cannot check the manifests: ${messageOf(error)}` }];
    }
  }

  async #blockedAddons(): Promise<string[]> {
    const running = this.#checkedConfig;
    const next = this.host.config.running.value?.config;
    if (!running || !next || running === next) return [];
    const terms = { isImmediate: true, afterTakeover: false };
    const lines = await blockedByOwners(() => this.open(this.host), { running, next }, terms);
    if (lines.length === 0) this.#checkedConfig = next;
    return lines;
  }

  async #blockedUserObjects(stopped: AbortSignal): Promise<string[]> {
    const before = this.#before;
    if (!before) return [];
    const after = await readUserObjects(this.host.runtime.state);
    if (sameValue(after, this.#passed)) return [];
    using cluster = await this.open(this.host);
    const signal = AbortSignal.any([stopped, AbortSignal.timeout(CHECK_MS)]);
    const lines = await blockedChanges(cluster, { before, after }, signal);
    if (lines.length === 0) this.#passed = after;
    return lines;
  }
}
