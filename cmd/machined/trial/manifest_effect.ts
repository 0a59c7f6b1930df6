/**
 * Fails the trial of a change to the user's manifests if another owner keeps it from taking effect.
 * This can't be checked in advance, because a URL's objects are only known after the download.
 */
import { isUnder, type PlannedChange } from "$lib/config/mod.ts";
import { sameValue } from "$lib/cosi/mod.ts";
import type { KubeObject } from "$lib/kube/mod.ts";
import { limitItems, messageOf } from "$lib/text/mod.ts";
import type { HealthyParts } from "../config/state.ts";
import { blockedChanges } from "../kubernetes/manifests/blocked_changes.ts";
import { type AddonHost, openAddonCluster, readUserObjects } from "../kubernetes/manifests/host.ts";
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

export class ManifestEffect {
  /** The objects before the change on trial. Undefined if it changes no manifest. */
  #before: readonly KubeObject[] | undefined;
  /** The objects that have last passed the check. */
  #passed: readonly KubeObject[] | undefined;

  constructor(readonly host: AddonHost, readonly open = openAddonCluster) {}

  /** @param isDuringTrial whether an earlier change is still on trial */
  async measure(plan: readonly PlannedChange[], isDuringTrial: boolean): Promise<void> {
    if (isDuringTrial && this.#before) return;
    const changesManifests = plan.some(({ path }) =>
      MANIFEST_FIELDS.some((field) => isUnder(field, path) || isUnder(path, field))
    );
    this.#before = changesManifests ? await readUserObjects(this.host.runtime.state) : undefined;
    this.#passed = this.#before;
  }

  async regressions({ node, services }: HealthyParts, stopped: AbortSignal): Promise<Regression[]> {
    const before = this.#before;
    // If Kubernetes didn't work before the change, the trial must not wait for it.
    if (!before || node === undefined || !services.includes("etcd")) return [];
    const after = await readUserObjects(this.host.runtime.state);
    if (sameValue(after, this.#passed)) return [];
    const regression = { layer: "workload", id: "manifests" } as const;
    try {
      using cluster = await this.open(this.host);
      const signal = AbortSignal.any([stopped, AbortSignal.timeout(CHECK_MS)]);
      const lines = await blockedChanges(cluster, { before, after }, signal);
      if (lines.length > 0) {
        return [{ ...regression, text: limitItems(lines, MAX_NAMED).join("; "), isFinal: true }];
      }
      this.#passed = after;
      return [];
    } catch (error) {
      return [{ ...regression, text: `the manifests cannot be checked: ${messageOf(error)}` }];
    }
  }
}
