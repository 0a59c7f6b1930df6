/** What a configuration loses with another version of Kubernetes. */
import { currentConfig, obsoleteKubeletGates } from "../compatibility.ts";
import type { Violation } from "../finding.ts";
import { isControlPlane, type MachineConfig } from "../schema/document.ts";
import { checkArguments, PROGRAM_SECTIONS } from "../validate/program_rules.ts";

/**
 * Returns the flags, feature gates, admission plugins and APIs in `config` that have an effect now,
 * and that the node would ignore or refuse with `version`.
 */
export function lostSettings(config: MachineConfig, version: string): Violation[] {
  const { config: current } = currentConfig(config);
  const flags = PROGRAM_SECTIONS.flatMap(({ program, path, of }) => {
    if (program === "etcd" || (program !== "kubelet" && !isControlPlane(config))) return [];
    const args = of(current)?.extraArgs ?? {};
    const { obsolete, unknown } = checkArguments(program, args, [...path, "extraArgs"], version);
    return [...obsolete, ...unknown];
  });
  return [...flags, ...obsoleteKubeletGates(current, version)];
}
