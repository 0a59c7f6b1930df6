/** The flags, feature gates and plugins that one version of Kubernetes accepts. */
import { compareVersions, minorVersion } from "$lib/version/kubernetes.ts";
import etcd from "./etcd.ts";
import { FORMER_FLAGS, FORMER_GATES, FORMER_PLUGINS } from "./former.ts";
import {
  type FlagTable,
  type FlagType,
  KUBERNETES_RELEASES,
  type KubernetesRelease,
  type Program,
} from "./releases.ts";

/** Names that a version has, and those that only earlier versions had. */
export interface Names {
  readonly known: ReadonlySet<string>;
  readonly removed: ReadonlySet<string>;
}

/** The options of one program in one version of Kubernetes. */
export interface ProgramOptions {
  readonly program: Program;
  /** Such as `1.35`. */
  readonly minor: string;
  readonly flags: Names;
  readonly types: Readonly<Record<Exclude<FlagType, "text">, ReadonlySet<string>>>;
  readonly gates: Names;
  /** Gates that accept only one value, as `Name=true`. */
  readonly lockedGates: ReadonlySet<string>;
  readonly admissionPlugins: Names;
  readonly apiVersions: ReadonlySet<string>;
  /** The kinds that the previous version does not serve by default, as `group/version/Kind`. */
  readonly newKinds: ReadonlySet<string>;
}

export function words(text: string): ReadonlySet<string> {
  return new Set(text.match(/\S+/g));
}

/** The flags in the table for etcd 3.6 that etcd 3.7 has removed. It has added none. */
const REMOVED_IN_ETCD_3_7 = /^(experimental-.*|discovery|discovery-proxy)$/;

/** Returns the flags of an etcd version, given those of 3.6. */
function etcdFlags(flags: Names, version: string): Names {
  if (compareVersions(version, "3.7") < 0) return flags;
  const gone = new Set([...flags.known].filter((name) => REMOVED_IN_ETCD_3_7.test(name)));
  return { known: flags.known.difference(gone), removed: flags.removed.union(gone) };
}

/**
 * Returns the options in `version`, or in the nearest supported version. For etcd, `version` is
 * etcd's own.
 */
export function programOptions(program: Program, version: string): ProgramOptions {
  const earlier = KUBERNETES_RELEASES.slice(0, -1)
    .filter((one) => compareVersions(minorVersion(one.version), minorVersion(version)) < 0);
  const release = KUBERNETES_RELEASES[earlier.length]!;
  const names = (former: string, read: (release: KubernetesRelease) => string): Names => {
    const known = words(read(release));
    return { known, removed: words([former, ...earlier.map(read)].join(" ")).difference(known) };
  };
  const table = (one: KubernetesRelease): FlagTable =>
    program === "etcd" ? etcd.flags : one.flags[program];
  const { boolean, integer, number, duration } = table(release);
  const flags = names(FORMER_FLAGS[program], (one) => Object.values(table(one)).join(" "));
  return {
    program,
    minor: minorVersion(release.version),
    flags: program === "etcd" ? etcdFlags(flags, version) : flags,
    types: {
      boolean: words(boolean),
      integer: words(integer),
      number: words(number),
      duration: words(duration),
    },
    gates: names(FORMER_GATES, (one) => one.gates),
    lockedGates: words(release.lockedGates),
    admissionPlugins: names(FORMER_PLUGINS, (one) => one.admissionPlugins),
    apiVersions: words(release.apiVersions),
    newKinds: words(release.newKinds),
  };
}
