/**
 * Fails if we ship a part that gets no more security fixes, and reports each part that is behind
 * the newest patch release of its series. The result changes with the date, so only the nightly
 * workflow runs it.
 *
 * @module
 */
import { ETCD_VERSION, SUPPORTED_KUBERNETES } from "$lib/config/mod.ts";
import { print } from "./output.ts";
import { DEBIAN_VERSION, DENO_VERSION } from "./packages.ts";
import { checkPatchRelease, shippedModule, shippedParts } from "./patch_releases.ts";
import { GO } from "./tools.ts";
import { answerHelp } from "./task_help.ts";

interface Support {
  /** The last day with support, as YYYY-MM-DD. */
  readonly until: string;
  readonly source: string;
  /** For a project that names no date: what ends the support. `until` is then our estimate. */
  readonly endsWith?: string;
}

const CONTAINERD = "https://github.com/containerd/containerd/blob/main/RELEASES.md";
const KUBERNETES = "https://kubernetes.io/releases/";

/**
 * The support of each release series. Debian also supplies the kernel. CoreDNS, flannel and the
 * CNI plugins have no row, because they publish no periods of support.
 */
export const SUPPORT: Readonly<Record<string, Support>> = {
  "containerd 2.2": { until: "2026-11-06", source: CONTAINERD },
  "containerd 2.3": { until: "2028-04-30", source: CONTAINERD },
  "Debian 12": { until: "2028-06-30", source: "https://wiki.debian.org/LTS" },
  "Deno 2.9": {
    until: "2027-03-31",
    endsWith: "the next minor release",
    source: "https://docs.deno.com/runtime/fundamentals/stability_and_releases/",
  },
  "etcd 3.6": {
    until: "2027-06-30",
    endsWith: "the release of 3.8",
    source: "https://etcd.io/docs/v3.6/op-guide/versioning/",
  },
  "Go 1.26": {
    until: "2027-02-01",
    endsWith: "the release of 1.28",
    source: "https://go.dev/doc/devel/release#policy",
  },
  "Kubernetes 1.35": { until: "2027-02-28", source: KUBERNETES },
  "Kubernetes 1.36": { until: "2027-06-28", source: KUBERNETES },
  "Kubernetes 1.37": { until: "2027-10-28", source: KUBERNETES },
  "runc 1.4": {
    until: "2027-04-30",
    endsWith: "the release of 1.7",
    source: "https://github.com/opencontainers/runc/blob/main/RELEASES.md",
  },
};

/** Returns the release series that we ship, such as `containerd 2.3`. */
export async function shippedSeries(): Promise<string[]> {
  return [
    series("containerd", (await shippedModule("containerd")).version),
    series("Debian", DEBIAN_VERSION),
    series("Deno", DENO_VERSION),
    series("etcd", ETCD_VERSION),
    series("Go", GO.version),
    ...SUPPORTED_KUBERNETES.map((version) => series("Kubernetes", version)),
    series("runc", (await shippedModule("runc")).version),
  ];
}

function series(name: string, version: string): string {
  return `${name} ${version.replace(/^v/, "").split(".", 2).join(".")}`;
}

/** Returns why a release series must not be shipped on a day (YYYY-MM-DD), or undefined. */
export function supportFault(name: string, today: string): string | undefined {
  const support = SUPPORT[name];
  if (!support) {
    return `Cannot check ${name}: it has no support end date; add a row to mkimage/support.ts`;
  }
  const { until, source, endsWith } = support;
  if (today <= until) return undefined;
  if (endsWith === undefined) {
    return `Cannot ship ${name}: its support ended on ${until}; move to a supported release (see ` +
      `${source})`;
  }
  return `Cannot ship ${name}: its support ends with ${endsWith}, which we expected by ${until}; ` +
    `see ${source}, and move to a newer release or correct the date in mkimage/support.ts`;
}

if (import.meta.main) {
  answerHelp();
  const today = new Date().toISOString().slice(0, 10);
  for (const name of await shippedSeries()) {
    const fault = supportFault(name, today);
    print(fault ?? `ok  ${name}, until ${SUPPORT[name]?.until}`);
    if (fault !== undefined) Deno.exitCode = 1;
  }
  for (const part of await shippedParts()) {
    const { state, line } = await checkPatchRelease(part);
    print(line);
    // To be behind is no failure: some versions are kept on purpose, so that clusters keep them.
    if (state === "unknown") Deno.exitCode = 1;
  }
}
