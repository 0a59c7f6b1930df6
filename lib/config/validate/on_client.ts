/** The validation of talosctl. It has its own file, so that nodes do not load the module names. */
import { IMAGE_MODULES } from "$lib/kmod/image_modules.ts";
import type { ParsedConfig } from "../parse.ts";
import { validateConfig, type ValidateOptions, type ValidationResult } from "./validate.ts";

/** Like `validateConfig()`, and also warns about kernel modules that no image has. */
export function validateOnClient(parsed: ParsedConfig, options: ValidateOptions): ValidationResult {
  // A container has the modules of its host.
  if (options.mode === "container") return validateConfig(parsed, options);
  return validateConfig(parsed, { ...options, modules: IMAGE_MODULES });
}
