/** Rules for the versions of the components of Kubernetes. */
import { currentConfig } from "../compatibility.ts";
import type { Rule } from "../finding.ts";
import { versionViolations } from "../kubernetes/version_changes.ts";

/**
 * The versions of a control plane work together. This is only a warning, because a node has to boot
 * with its saved configuration. A running node refuses a change that adds such a violation.
 */
export const compatibleVersions: Rule = {
  level: "warning",
  requirements: {},
  check: (config) => versionViolations(currentConfig(config).config),
};
