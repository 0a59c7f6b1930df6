/** Warnings about what a file does not say. */
import { valueAt } from "../edit/merge.ts";
import { type Path, type Rule, violation } from "../finding.ts";
import { isControlPlane } from "../schema/document.ts";

/**
 * Fields that are on by default. In Talos 1.x they are off, and its generated files turn them on.
 */
const ON_BY_DEFAULT: readonly Path[] = [
  ["machine", "kubelet", "defaultRuntimeSeccompProfileEnabled"],
  ["machine", "features", "kubePrism", "enabled"],
];

const ADMISSION: Path = ["cluster", "apiServer", "admissionControl"];

/** Defaults that give less protection than generated files, or differ from those of Talos 1.x. */
export const defaults: Rule = {
  level: "warning",
  requirements: {},
  *check(config, { isTalos1 }) {
    for (const path of isTalos1 ? ON_BY_DEFAULT : []) {
      if (valueAt(config, path) !== undefined) continue;
      yield violation(path, "defaults to true here but to false in Talos 1.x; set it explicitly");
    }
    if (!isControlPlane(config)) return;
    const plugins = config.cluster.apiServer?.admissionControl;
    if (!plugins) {
      yield violation(
        ADMISSION,
        "not set, so Pod Security is off and privileged pods are allowed in every namespace; to " +
          "turn it on, set it to [{name: PodSecurity}]",
      );
    }
    for (const [i, { name, configuration }] of (plugins ?? []).entries()) {
      if (name !== "PodSecurity" || !configuration?.kind) continue;
      const exempt = valueAt(configuration, ["exemptions", "namespaces"]);
      if ([exempt].flat().includes("kube-system")) continue;
      yield violation(
        [...ADMISSION, i, "configuration"],
        "kube-system is always exempt, because its pods need the host network; " +
          "add it to exemptions.namespaces",
      );
    }
  },
};
