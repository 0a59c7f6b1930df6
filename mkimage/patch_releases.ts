/** Compares the parts that we ship with the newest patch releases of their series. */
import { messageOf } from "$lib/text/mod.ts";
import { compareVersions, minorVersion } from "$lib/version/kubernetes.ts";
import {
  COMPILED_KUBERNETES,
  COMPONENTS,
  IMPLICIT_ETCD_COMPONENT,
  kubernetesComponent,
  NEWER_ETCD_COMPONENT,
} from "./components/catalog.ts";
import { requiredVersion } from "./components/recipe.ts";
import { DENO_VERSION } from "./packages.ts";
import { GO, goProxy, run } from "./tools.ts";

export interface Part {
  readonly name: string;
  /** The version that we ship, without a leading `v`. */
  readonly version: string;
  /** Returns the versions that its source offers, in the same form. */
  readonly published: () => Promise<string[]>;
}

/** The components from Go modules, by the name of their part. */
const GO_PARTS: readonly (readonly [name: string, component: string])[] = [
  ["CNI plugins", "cni-plugins"],
  ["containerd", "containerd"],
  ["CoreDNS", "coredns"],
  ["etcd", "etcd"],
  ["etcd", IMPLICIT_ETCD_COMPONENT],
  ["etcd", NEWER_ETCD_COMPONENT],
  ["flannel", "flannel"],
  ...COMPILED_KUBERNETES.map((version) =>
    ["Kubernetes", kubernetesComponent("kubelet", version)] as const
  ),
  ["runc", "runc"],
];

/** The list of this module has entries such as `v0.0.1-go1.26.8.linux-amd64`. */
const GO_TOOLCHAIN = "golang.org/toolchain";

/** Returns the Go module of a component, and its version without a leading `v`. */
export async function shippedModule(name: string): Promise<{ module: string; version: string }> {
  const component = COMPONENTS.find((component) => component.name === name);
  if (component?.language !== "go") throw new TypeError(`Cannot find the Go component ${name}`);
  const { folder, module } = component;
  const goMod = await Deno.readTextFile(new URL(`components/${folder}/go.mod`, import.meta.url));
  return { module, version: requiredVersion(goMod, module).slice(1) };
}

/** Returns the parts with upstream versions. Their sources are those that this host builds from. */
export async function shippedParts(): Promise<Part[]> {
  const parts: Part[] = [
    { name: "Deno", version: DENO_VERSION, published: denoVersions },
    { name: "Go", version: GO.version, published: goVersions },
  ];
  for (const [name, component] of GO_PARTS) {
    const { module, version } = await shippedModule(component);
    parts.push({ name, version, published: () => moduleVersions(module) });
  }
  return parts;
}

async function denoVersions(): Promise<string[]> {
  const env = { npm_config_update_notifier: "false" };
  return [JSON.parse(await run("npm", ["view", "deno", "versions", "--json"], { env }))].flat();
}

async function goVersions(): Promise<string[]> {
  const versions = await moduleVersions(GO_TOOLCHAIN);
  return versions.flatMap((version) => /-go([\d.]+)\.linux-/.exec(version)?.[1] ?? []);
}

async function moduleVersions(module: string): Promise<string[]> {
  const proxy = await goProxy();
  if (proxy === undefined) throw new Error("GOPROXY has no URL");
  const list = await run("curl", ["-fsSL", "--max-time", "60", `${proxy}/${module}/@v/list`]);
  return list.split("\n").map((version) => version.trim().replace(/^v/, ""));
}

export interface PatchReport {
  readonly state: "newest" | "behind" | "unknown";
  readonly line: string;
}

/** Returns whether a part has the newest patch release of its series. Pre-releases are ignored. */
export async function checkPatchRelease({ name, version, published }: Part): Promise<PatchReport> {
  const unknown = (reason: string): PatchReport => (
    { state: "unknown", line: `Cannot find the patch releases of ${name} ${version}: ${reason}` }
  );
  let versions: string[];
  try {
    versions = await published();
  } catch (error) {
    return unknown(messageOf(error));
  }
  const series = minorVersion(version);
  const newest = versions
    .filter((other) => /^\d+\.\d+\.\d+$/.test(other) && minorVersion(other) === series)
    .sort(compareVersions)
    .at(-1);
  if (newest === undefined) return unknown(`its source lists no release of ${series}`);
  if (compareVersions(newest, version) > 0) {
    return { state: "behind", line: `behind  ${name} ${version}: ${newest} is out` };
  }
  return { state: "newest", line: `ok  ${name} ${version} is the newest version in its registry` };
}
