/** The result type of all preflight checks, both on the node and in talosctl. */

export type OverrideFlag = "force" | "skipTrial" | "skipWorkloadCheck";

/** The override flags that the user has set. */
export type Overrides = { readonly [Flag in OverrideFlag]?: boolean | undefined };

export interface PreflightResult {
  readonly severity: "refusal" | "warning";
  readonly message: string;
  /** The flag that overrides a refusal, and the warnings to show in its place. */
  readonly override?: { readonly flag: OverrideFlag; readonly warnings: readonly string[] };
  /** Whether the configuration itself is wrong, as opposed to the node's current state. */
  readonly isInvalid?: boolean;
}

export function warning(message: string): PreflightResult {
  return { severity: "warning", message };
}

export function refusal(
  message: string,
  flag?: OverrideFlag,
  warnings: readonly string[] = [],
): PreflightResult {
  return { severity: "refusal", message, ...flag && { override: { flag, warnings } } };
}

/** Applies the user's flags to the results, and sorts them by severity. */
export function applyOverrides(
  results: readonly PreflightResult[],
  flags: Overrides,
): { readonly warnings: string[]; readonly refusals: PreflightResult[] } {
  const remaining = results.flatMap((result) =>
    result.override && flags[result.override.flag] ? result.override.warnings.map(warning) : result
  );
  return {
    warnings: remaining.filter(({ severity }) => severity === "warning").map((one) => one.message),
    refusals: remaining.filter(({ severity }) => severity === "refusal"),
  };
}
