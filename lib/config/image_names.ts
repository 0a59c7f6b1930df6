/**
 * Which images a node uses in place of those that a configuration names. An image with a digest is
 * never replaced.
 */
import { IMAGE_PREFIX, imagePrefix, kubeletDigests } from "$lib/version/mod.ts";
import type { Path } from "./finding.ts";
import { IMAGES, kubernetesImages } from "./generate/images.ts";
import { configuredEtcd, configuredImages } from "./kubernetes/versions.ts";
import type { MachineConfig } from "./schema/document.ts";

/** A configuration that can be changed. */
export type Mutable<T> = T extends object ? { -readonly [K in keyof T]: Mutable<T[K]> } : T;
/** Records a warning about a field. */
export type Note = (path: Path, what: string) => void;

/**
 * Images that Talos 0.6 to 0.14 wrote into generated configurations. Their versions do not run
 * here.
 */
const FORMER_IMAGES = new RegExp(
  "^(?!.*@)(" +
    "ghcr\\.io/talos-systems/installer|(docker\\.io/)?autonomy/(installer|kubelet:v1\\.(1\\d|20))|" +
    "ghcr\\.io/(talos-systems|siderolabs)/(installer:v0|kubelet:v1\\.(19|2[0-3]))|" +
    "k8s\\.gcr\\.io/(kube-(apiserver|controller-manager|proxy|scheduler)(-a(md|rm)64)?:v1\\.(19|2[0-3])|" +
    "coredns)|" +
    "(docker\\.io/)?coredns/coredns:v?1\\.[678]|(gcr\\.io/etcd-development|quay\\.io/coreos)/etcd:v3\\.[45])\\b",
);

/** The installers that the tools of Talos 1.x write into configurations. */
export const TALOS_INSTALLER =
  /^(?!.*@)(factory\.talos\.dev\/|ghcr\.io\/siderolabs\/installer:v1\.)/;

/** Installers of Talos, which companies also copy to registries of their own. */
export const FOREIGN_INSTALLER =
  /^factory\.talos\.dev\/|(^|\/)(siderolabs|talos-systems|autonomy)\/installer\b/;

/** An installer from any Image Factory of Talos. Its name ends with the ID of a schematic. */
export const FACTORY_INSTALLER = /installer[\w-]*\/[0-9a-f]{64}([:@]|$)/;

/** The kubelet of Talos 1.x. This project has no variants of it, such as `-fat`. */
const TALOS_KUBELET =
  /^ghcr\.io\/siderolabs\/kubelet:v(\d+\.\d+)\.\d+(?:-(?:alpha|beta|rc)\.\d+)?$/;

/** What replaces it, by minor version. Changing an entry would change kubelets in an upgrade. */
const TALOS_KUBELET_VERSIONS: Readonly<Record<string, string>> = {
  "1.35": "1.35.4",
  "1.36": "1.36.8",
  "1.37": "1.37.3",
};

/** Returns the installer to use. The name of an installer of Talos 0 means this release's. */
export function effectiveInstaller(image: string | undefined): string {
  return !image || FORMER_IMAGES.test(image) ? IMAGES.installer : image;
}

/** Returns the installer of the release `version` in the repository of `image`. */
export function installerOfRelease(image: string, version: string): string {
  const tagged = image.replace(/@.*/, "");
  return tagged.endsWith(`:${version}`) ? image : `${tagged.replace(/:[^/:]*$/, "")}:${version}`;
}

/** Returns this release's kubelet for that of Talos 1.x or of another build, else `image`. */
export function effectiveKubelet(image: string): string {
  const version = TALOS_KUBELET_VERSIONS[TALOS_KUBELET.exec(image)?.[1] ?? ""];
  if (version !== undefined) return kubernetesImages(version).kubelet;
  const isUnreleased = image.startsWith(`${IMAGE_PREFIX}/kubelet:`) && !image.includes("@");
  return isUnreleased ? image.replace(IMAGE_PREFIX, imagePrefix()) : image;
}

/** Returns the tag if `image` is a kubelet of this release without a digest. */
function releasedTag(image: string): string | undefined {
  const start = `${imagePrefix()}/kubelet:`;
  return image.startsWith(start) && !image.includes("@") ? image.slice(start.length) : undefined;
}

/** Adds the digest to a kubelet that was released with this program. */
export function pinnedKubelet(image: string): string {
  const digest = kubeletDigests()?.get(releasedTag(image) ?? "");
  return digest === undefined ? image : `${image}@${digest}`;
}

/** Replaces the images that cannot or must not run here, with a note for each. */
export function replaceImages(config: Mutable<MachineConfig>, note: Note): void {
  replaceFormerImages(config, note);
  const { install, kubelet } = config.machine;
  if (install?.image && TALOS_INSTALLER.test(install.image)) {
    install.image = IMAGES.installer;
    const lacks = "list any extensions that you need in machine.install.extensions";
    note(["machine", "install", "image"], `replaced by "${install.image}"; ${lacks}`);
  } else if (install?.image && resemblesTalosInstaller(install.image)) {
    note(
      ["machine", "install", "image"],
      `${JSON.stringify(install.image)} looks like a Talos installer, which nodes reject; remove ` +
        "the field to use this release's installer",
    );
  }
  if (kubelet?.image && effectiveKubelet(kubelet.image) !== kubelet.image) {
    const named = kubelet.image;
    kubelet.image = effectiveKubelet(named);
    note(["machine", "kubelet", "image"], replacement(named, kubelet.image));
  }
  noteUnknownDigest(configuredImages(config as MachineConfig).kubelet, note);
}

/** Whether an installer is Talos' own, or most likely a copy of it in another registry. */
export function isTalosInstaller(image: string): boolean {
  return FOREIGN_INSTALLER.test(image) || resemblesTalosInstaller(image);
}

/** A tag is no proof, because users can give their own builds any tag. */
function resemblesTalosInstaller(image: string): boolean {
  if (FOREIGN_INSTALLER.test(image) || image.startsWith(`${imagePrefix()}/`)) return false;
  return FACTORY_INSTALLER.test(image) || /:v1\.\d+\.\d+/.test(image);
}

function replacement(from: string, to: string): string {
  return `${JSON.stringify(from)} is replaced by ${JSON.stringify(to)}`;
}

function replaceFormerImages(config: Mutable<MachineConfig>, note: Note): void {
  const { machine, cluster } = config;
  const places = [
    { path: ["machine", "install"], holder: machine.install, name: "installer" },
    { path: ["machine", "kubelet"], holder: machine.kubelet, name: "kubelet" },
    ...(["apiServer", "controllerManager", "proxy", "scheduler", "etcd"] as const)
      .map((name) => ({ path: ["cluster", name], holder: cluster[name], name })),
    { path: ["cluster", "coreDNS"], holder: cluster.coreDNS, name: "coreDns" },
  ] as const;
  const former = places.flatMap(({ path, holder, name }) => {
    const image = holder?.image;
    if (!holder || image === undefined || (image !== "" && !FORMER_IMAGES.test(image))) return [];
    delete holder.image;
    // An empty name means the default, like a missing one.
    return image === "" ? [] : [{ path, holder, name, image }];
  });
  const images = {
    ...IMAGES,
    ...configuredImages(config as MachineConfig),
    etcd: configuredEtcd(config as MachineConfig),
  };
  for (const { path, holder, name, image } of former) {
    holder.image = images[name];
    note([...path, "image"], replacement(image, holder.image));
  }
}

/**
 * Warns about a kubelet image whose digest this release does not know. Other builds have no
 * digests, and get their kubelet from the user's own mirror.
 */
function noteUnknownDigest(image: string, note: Note): void {
  const digests = kubeletDigests();
  const tag = releasedTag(image);
  if (!digests || tag === undefined || digests.has(tag)) return;
  const known = digests.size > 0 ? `, or use ${[...digests.keys()].join(", ")}` : "";
  note(
    ["machine", "kubelet", "image"],
    `this release has no pinned digest for ${JSON.stringify(image)}, so the node will run ` +
      `whatever the registry serves; add "@sha256:..."${known}`,
  );
}
