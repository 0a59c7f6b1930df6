/** The supported releases of Kubernetes. */
import v1_35 from "./v1_35.ts";
import v1_36 from "./v1_36.ts";
import v1_37 from "./v1_37.ts";

/** A program that gets flags from the configuration. */
export type Program = keyof typeof v1_35.flags | "etcd";

/** The type of a flag's value. `text` includes lists and mappings. */
export type FlagType = "boolean" | "integer" | "number" | "duration" | "text";

/** The names of a program's flags by the type of their values. */
export type FlagTable = Readonly<Record<FlagType, string>>;

/** The content of a generated file. Names are separated by white space. */
export interface KubernetesRelease {
  /** The patch release that was read. It is the one that `mkimage` can compile. */
  readonly version: string;
  readonly flags: Readonly<Record<Exclude<Program, "etcd">, FlagTable>>;
  readonly gates: string;
  /** Gates that accept only one value, as `Name=true`. */
  readonly lockedGates: string;
  readonly admissionPlugins: string;
  readonly apiVersions: string;
  /** The kinds that the previous release does not serve by default, as `group/version/Kind`. */
  readonly newKinds: string;
}

/** The supported releases, oldest first. */
export const KUBERNETES_RELEASES: readonly KubernetesRelease[] = [v1_35, v1_36, v1_37];
