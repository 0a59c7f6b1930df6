import { type Clock, pollUntil, systemClock } from "$lib/clock/mod.ts";
import { NODE_UPGRADE, UpgradeStatus } from "$lib/resources/mod.ts";
import { formatDuration, logChanges, messageOf } from "$lib/text/mod.ts";
import {
  BOOT_ID_FILE,
  parseReleaseSnapshot,
  type ReleaseSnapshot,
  type UpgradeProgress,
  upgradeProgress,
} from "$lib/upgrade/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";

export interface WaitOptions {
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  readonly say: (line: string) => void;
  /** Prints a line that has to stay on the screen. Default: `say`. */
  readonly warn?: (line: string) => void;
  readonly pollMs?: number;
  readonly clock?: Clock;
  readonly onTrial?: TrialListener | undefined;
}

/** Is called for each answer of a node on trial, with whether the trial only watches pods. */
export type TrialListener = (watchesPods: boolean) => void;

export const POLL_MS = 2_000;

/**
 * Waits until `fault` returns undefined, and reports each new reason. Errors count as reasons, as
 * the API server may be restarting. @throws {Error} with the last reason
 */
export async function waitUntil(
  what: string,
  fault: () => Promise<string | undefined>,
  { timeoutMs, signal, say, pollMs = POLL_MS, clock = systemClock }: WaitOptions,
): Promise<void> {
  signal.throwIfAborted();
  const report = logChanges(say);
  let reason: string | undefined;
  const isReached = async () => {
    reason = await fault().catch(messageOf);
    if (reason === undefined) return true;
    signal.throwIfAborted();
    report(reason);
    return false;
  };
  if (await pollUntil(isReached, { pauseMs: pollMs, limitMs: timeoutMs, signal, clock })) return;
  throw new Error(`Timed out after ${formatDuration(timeoutMs)} waiting for ${what}: ${reason}`);
}

/** Options for following an upgrade. `look` throws if the node does not respond. */
export interface FollowOptions extends WaitOptions {
  readonly look: () => Promise<ReleaseSnapshot>;
  readonly staged: boolean;
  /** Describes the node's drain, if one is in progress. */
  readonly drain?: () => Promise<string | undefined>;
}

/**
 * Follows an upgrade until it ends, starting from the state `before`. @throws {Error} if it fails
 */
export async function followUpgrade(
  before: ReleaseSnapshot,
  { look, staged, drain, ...options }: FollowOptions,
): Promise<void> {
  const missing = "the node is not responding";
  const boots = new Set([before.bootId]);
  let end: UpgradeProgress = { kind: "waiting", text: missing };
  await waitUntil("the upgrade to finish", async () => {
    const now = await look().catch(() => undefined);
    if (!now) return missing;
    boots.add(now.bootId);
    // A staged upgrade ends with the second reboot. From then on, a failure counts even if it
    // equals the previous one.
    end = upgradeProgress(before, now, staged && boots.size < 3);
    return end.kind === "waiting" ? await drain?.() ?? end.text : undefined;
  }, options);
  const { kind, text }: UpgradeProgress = end;
  if (kind === "failed") throw new Error(text);
  options.say(text);
}

/** Timeout for a response in milliseconds. */
export const ANSWER_MS = 10_000;

/** Reads the release state of a node. @throws {Error} if it does not respond */
export async function readReleaseSnapshot(client: Client): Promise<ReleaseSnapshot> {
  const options = { timeoutMs: ANSWER_MS };
  const { type, namespace } = UpgradeStatus;
  const request = { namespace, type, id: NODE_UPGRADE };
  const answers = await client.unary(ResourceService.method.get, request, options);
  const resource = answers.find(({ message }) => message.resource)?.message.resource;
  return parseReleaseSnapshot(resource?.spec?.yaml, await readBootId(client));
}

/** @throws {Error} if the node does not respond */
export async function readBootId(client: Client): Promise<string> {
  const options = { timeoutMs: ANSWER_MS };
  let bootId = "";
  const file = client.stream(MachineService.method.read, { path: BOOT_ID_FILE }, options);
  for await (const { message } of file) bootId += new TextDecoder().decode(message.bytes);
  if (bootId === "") throw new NodesError(client.failures);
  return bootId;
}
