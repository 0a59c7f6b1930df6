/**
 * Translates `ApplyConfiguration` of Talos 0.9 and of Talos 1.x into changes of the configuration.
 */
import type { MessageInitShape } from "@bufbuild/protobuf";
import { type Duration, durationMs } from "@bufbuild/protobuf/wkt";
import type { HandlerContext } from "@connectrpc/connect";
import { callOrigin } from "$lib/access/mod.ts";
import { formatDuration } from "$lib/text/mod.ts";
import {
  type ApplyConfigurationRequest,
  ApplyConfigurationRequest_Mode as Mode,
  type ApplyConfigurationResponseSchema,
} from "$proto/machine/machine_pb.ts";
import type { ConfigChanges } from "../trial/changes.ts";
import type { ApplyMode } from "../config/state.ts";
import { invalid } from "../config/refusals.ts";
import type { Applied } from "../trial/request.ts";
import { isTalos1Client } from "./handlers.ts";

type Response = MessageInitShape<typeof ApplyConfigurationResponseSchema>;

/** Default and maximum duration of a trial of a configuration. */
const TRY_MS = 60_000;
const MAX_TRY_MS = 24 * 3_600_000;

/** The meaning of each mode of Talos 1.x. */
const MODES = {
  [Mode.REBOOT]: "reboot",
  [Mode.AUTO]: "auto",
  [Mode.NO_REBOOT]: "immediate",
  [Mode.STAGED]: "onReboot",
  [Mode.TRY]: "try",
} as const;

/** For each mode: its value in the response, and the description of its effect for the user. */
const EFFECTS: Readonly<Record<Applied["mode"], readonly [Mode, string]>> = {
  reboot: [Mode.REBOOT, "applied with a reboot"],
  immediate: [Mode.NO_REBOOT, "applied without a reboot"],
  onReboot: [Mode.STAGED, "staged for the next reboot"],
  try: [Mode.TRY, "applied without a reboot"],
};

const ON_TRIAL =
  "; the node then runs health checks, and 'talosctl get configchanges' shows the result";

/** Serves a request to a node that has a configuration. */
export async function applyRequest(
  changes: Pick<ConfigChanges, "apply" | "try">,
  request: ApplyConfigurationRequest,
  context: HandlerContext,
): Promise<Response> {
  const { data, dryRun, skipTrial, skipWorkloadCheck, allowReplacedSecrets } = request;
  const { signal } = context;
  const mode = requestedMode(request);
  if (mode === "try") {
    if (skipTrial) {
      throw invalid("Cannot skip the trial in try mode; use one option or the other");
    }
    const ms = trialMs(request.tryModeTimeout);
    const end = `, and rolled back after ${formatDuration(ms)} unless you reapply it in ` +
      "another mode";
    const tried = await changes.try(data, ms, { dryRun }, { allowReplacedSecrets, signal });
    return responseOf(tried, dryRun, end);
  }
  // Clients of 1.x have no other way to confirm a trial.
  const endsTrial = request.mode !== Mode.REBOOT || isTalos1Client(context);
  const client = callOrigin(context).address;
  const flags = { dryRun, skipTrial, skipWorkloadCheck, allowReplacedSecrets };
  const applied = await changes.apply(data, mode, { ...flags, endsTrial, client, signal });
  const isJudged = applied.change?.state === "trial" || applied.change?.state === "staged";
  return responseOf(applied, dryRun, isJudged && !skipTrial ? ON_TRIAL : "");
}

/** Serves a request in maintenance mode. */
export async function applyFirstRequest(
  changes: Pick<ConfigChanges, "apply">,
  request: ApplyConfigurationRequest,
): Promise<Response> {
  const { data, dryRun } = request;
  const mode = requestedMode(request);
  if (mode === "try" || request.mode === Mode.NO_REBOOT) {
    throw invalid(
      `Cannot apply the first configuration in ${Mode[request.mode]} mode: the node may install ` +
        "the system and reboot, which cannot be undone; use auto mode",
    );
  }
  const applied = await changes.apply(data, mode, { dryRun, first: true });
  return responseOf(applied, dryRun, " if the system has to be installed");
}

/**
 * Returns the mode for the flags of Talos 0.9. If both are set, `immediate` wins, as it does there.
 */
export function modeOf(
  flags: { readonly immediate: boolean; readonly onReboot: boolean },
): ApplyMode {
  return flags.immediate ? "immediate" : flags.onReboot ? "onReboot" : "reboot";
}

/** @throws {ConnectError} if the request has two different modes */
function requestedMode(request: ApplyConfigurationRequest): ApplyMode | "auto" | "try" {
  const byFlags = modeOf(request);
  const byMode = MODES[request.mode];
  // On the wire, `reboot` is the same as no value.
  if (byMode === "reboot") return byFlags;
  if (byFlags === "reboot" || byFlags === byMode) return byMode;
  throw invalid(
    `Cannot apply the configuration: mode ${Mode[request.mode]} conflicts with on_reboot or ` +
      "immediate; set only one of them",
  );
}

/** Returns the duration of a trial in milliseconds. @throws {ConnectError} if it is out of range */
export function trialMs(timeout: Duration | undefined): number {
  const ms = timeout === undefined ? TRY_MS : durationMs(timeout);
  if (ms >= 1_000 && ms <= MAX_TRY_MS) return ms;
  throw invalid(
    `Cannot try the configuration for ${formatDuration(ms)}: the timeout must be between ` +
      "1 second and 24 hours",
  );
}

function responseOf(applied: Applied, dryRun: boolean, condition = ""): Response {
  const [mode, effect] = EFFECTS[applied.mode];
  const { change, effects, diff, isUnchanged } = applied;
  const wouldBe = `Dry run: nothing was changed. The configuration would be ${effect}${condition}.`;
  // Tools for Talos 1.x look for these words in the last line.
  const difference = isUnchanged ? "No changes." : diff;
  const modeDetails = dryRun
    ? [wouldBe, ...effects, difference].join("\n").trimEnd()
    : `The configuration is ${effect}${condition}.`;
  const reference = { change: change?.number ?? 0, changeTime: change?.time ?? "" };
  return { messages: [{ mode, modeDetails, ...warningFields(applied), ...reference }] };
}

/** Other clients know only `warnings`, so that field has both kinds. */
export function warningFields(
  { warnings, valueWarnings }: Applied,
): { warnings: string[]; valueWarnings: string[] } {
  return { warnings: [...valueWarnings, ...warnings], valueWarnings: [...valueWarnings] };
}
