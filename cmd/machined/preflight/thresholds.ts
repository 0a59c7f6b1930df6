/** Refuses kubelet settings with which an eviction threshold is already crossed. */
import { isDeepStrictEqual } from "node:util";
import { type PreflightResult, refusal, warning } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { boundedText } from "../config/refusals.ts";
import { thresholdAmount } from "../kubernetes/kubelet/allocatable.ts";
import {
  type EvictionSettings,
  evictionSettingsOf,
  HOST_SOURCES,
  measureSignal,
  POD_MEMORY,
  type SignalSources,
  type Supply,
  type Threshold,
} from "../kubernetes/kubelet/thresholds.ts";
import type { Machine } from "../machine.ts";
import { fieldsOf } from "../trial/effects.ts";
import type { Request } from "../trial/request.ts";

interface SettingsChange {
  readonly before: EvictionSettings;
  readonly after: EvictionSettings;
}

/**
 * The kubelet evicts pods within seconds, and a rollback doesn't bring them back. So neither a
 * trial nor `--try` makes such a change safe.
 */
export async function checkThresholds(
  { running, next, plan }: Pick<Request, "running" | "next" | "plan">,
  { host: { platform } }: Machine,
  sources: SignalSources = HOST_SOURCES,
): Promise<PreflightResult[]> {
  if (!running) return [];
  const before = evictionSettingsOf(running.config, platform);
  const after = evictionSettingsOf(next.config, platform);
  if (isDeepStrictEqual(before, after)) return [];
  const crossed: string[] = [];
  const warnings: PreflightResult[] = [];
  for (const threshold of after.thresholds) {
    try {
      const text = await describeCrossing(threshold, { before, after }, sources);
      if (text !== undefined) crossed.push(text);
    } catch (error) {
      warnings.push(warning(`cannot measure ${threshold.signal}: ${messageOf(error)}`));
    }
  }
  if (crossed.length === 0) return warnings;
  const fields = fieldsOf(plan).filter((field) => field.startsWith("machine.kubelet"));
  const harm = `${fields.join(", ")}: the kubelet would evict running pods, because ` +
    crossed.join(", and ");
  const message = `Cannot apply the configuration: ${harm}\nLower the threshold or reservation, ` +
    "or free up the resource first. To apply it anyway, add --skip-trial.";
  return [...warnings, refusal(boundedText(message), "skipTrial", [harm])];
}

/**
 * Returns undefined unless the threshold is crossed and stricter than before, so that a node that
 * is already under pressure can be repaired in steps.
 */
async function describeCrossing(
  threshold: Threshold,
  { before, after }: SettingsChange,
  sources: SignalSources,
): Promise<string | undefined> {
  const { signal, value, isSoft } = threshold;
  const addedReserve = signal === POD_MEMORY ? after.reservedMemory - before.reservedMemory : 0;
  // A soft threshold has a grace period, so it can't justify a hard one.
  const earlier = before.thresholds
    .filter((one) => one.signal === signal && (isSoft || !one.isSoft));
  if (addedReserve === 0 && earlier.some((one) => one.value === value)) return undefined;
  const supply = await measureSignal(signal, after, sources);
  const margin = supply.free - thresholdAmount(value, supply.total);
  const earlierMargins = earlier
    .map((one) =>
      supply.free + addedReserve - thresholdAmount(one.value, supply.total + addedReserve)
    );
  const isCrossed = margin < Math.min(0, ...earlierMargins);
  return isCrossed ? crossingText(threshold, supply) : undefined;
}

function crossingText({ signal, value, isSoft }: Threshold, { free, total }: Supply): string {
  const isCount = signal === "pid.available" || signal.endsWith(".inodesFree");
  const format = (amount: number) =>
    isCount ? `${amount}` : `${Math.floor(Math.max(0, amount) / 2 ** 20)}Mi`;
  if (signal === POD_MEMORY) {
    const limit = format(total - thresholdAmount(value, total));
    return `they use ${format(total - free)} of memory but would be limited to ${limit}`;
  }
  return `the ${isSoft ? "soft" : "hard"} threshold ${signal}<${value} is already crossed: ` +
    `${format(free)} of ${format(total)} (${Math.floor(100 * free / total)}%) is free`;
}
