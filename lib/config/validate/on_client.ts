/** The validation of talosctl. It has its own file, so that nodes do not load the module names. */
import type { ParsedConfig } from "../parse.ts";
import { endpointPort } from "./cluster_rules.ts";
import { IMAGE_RULES } from "./image_rules.ts";
import { validateConfig, type ValidateOptions, type ValidationResult } from "./validate.ts";

/** Like `validateConfig()`, and also warns about modules and extensions that a release lacks. */
export function validateOnClient(parsed: ParsedConfig, options: ValidateOptions): ValidationResult {
  return validateConfig(parsed, { ...options, extraRules: IMAGE_RULES });
}

/** Like `validateOnClient()`, but also warns about an endpoint without a port. */
export function validateNewConfig(
  parsed: ParsedConfig,
  options: ValidateOptions,
): ValidationResult {
  return validateConfig(parsed, { ...options, extraRules: [...IMAGE_RULES, endpointPort] });
}
