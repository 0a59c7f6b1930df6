/** Kubernetes releases and the component images in a machine configuration. */
import {
  configuredImages,
  currentConfig,
  downgradeFault,
  effectiveKubelet,
  isControlPlane,
  KUBERNETES_VERSION,
  type KubernetesImages,
  kubernetesVersionFault,
  lostSettings,
  parseConfig,
  patchSettings,
  SUPPORTED_KUBERNETES,
} from "$lib/config/mod.ts";
import {
  compareVersions,
  imageRelease,
  type KubernetesRelease,
  releaseText,
} from "$lib/version/kubernetes.ts";

/** A component whose image is set in the machine configuration. */
export interface Component {
  readonly name: string;
  /** Location of `image` in the configuration. */
  readonly section: readonly ["cluster" | "machine", string];
  readonly image: keyof KubernetesImages;
}

export const API_SERVER: Component = {
  name: "kube-apiserver",
  section: ["cluster", "apiServer"],
  image: "apiServer",
};

/** Components of the control plane in upgrade order. */
export const CONTROL_PLANE: readonly Component[] = [
  API_SERVER,
  {
    name: "kube-controller-manager",
    section: ["cluster", "controllerManager"],
    image: "controllerManager",
  },
  { name: "kube-scheduler", section: ["cluster", "scheduler"], image: "scheduler" },
];

/** kube-proxy, which runs as a DaemonSet. */
export const PROXY: Component = {
  name: "kube-proxy",
  section: ["cluster", "proxy"],
  image: "proxy",
};

export const KUBELET: Component = {
  name: "kubelet",
  section: ["machine", "kubelet"],
  image: "kubelet",
};

/** All components in the order of a downgrade, which is the reverse of an upgrade. */
export const DOWNGRADE_ORDER: readonly Component[] = [...CONTROL_PLANE, PROXY, KUBELET].reverse();

/** A changed image in a machine configuration. */
export interface ImageChange {
  /** The previous image; empty for the default. */
  readonly before: string;
  readonly after: string;
  /** The whole configuration, unchanged if the image is the same. */
  readonly text: string;
}

/** Changes the image to another release. If an image is configured, only its tag changes. */
export function changeImage(
  config: string,
  component: Component,
  to: KubernetesRelease,
): ImageChange {
  const { named, images } = readImages(config);
  const before = named(component)?.image ?? "";
  const after = upgradedImage(images[component.image], to);
  if (before === after) return { before, after, text: config };
  let text = withImage(config, component, after);
  // Components without an image follow the others. They must wait for their turn.
  const changed = readImages(text);
  for (const other of changed.components) {
    if (other === component || changed.images[other.image] === images[other.image]) continue;
    text = withImage(text, other, images[other.image]);
  }
  return { before, after, text };
}

/** Returns the image that a configuration gives to a component, also if it names none. */
export function imageOf(text: string, component: Component): string {
  return readImages(text).images[component.image];
}

/** Returns the version of a component, unless the node does not use it or its tag is no version. */
export function configuredRelease(text: string, component: Component): string | undefined {
  const { config, components, images } = readImages(text);
  const isDisabled = component === PROXY && config.cluster.proxy?.disabled;
  if (isDisabled || !components.includes(component)) return undefined;
  return imageRelease(images[component.image]);
}

export function isAbove(text: string, component: Component, to: KubernetesRelease): boolean {
  const release = configuredRelease(text, component);
  return release !== undefined && compareVersions(release, releaseText(to)) > 0;
}

/** Returns the exact text that a node has after the steps of a downgrade. */
export function downgradedConfig(text: string, to: KubernetesRelease): string {
  const lower = (current: string, component: Component) =>
    isAbove(current, component, to) ? changeImage(current, component, to).text : current;
  return DOWNGRADE_ORDER.reduce(lower, text);
}

/** What an upgrade means for one node. */
export interface NodeUpgrade {
  /** The images of the components that the node runs, in upgrade order. */
  readonly images: ReadonlyMap<Component, Pick<ImageChange, "before" | "after">>;
  /** One line for each setting that the new release would ignore. */
  readonly lost: readonly string[];
  /** The configuration after the last step. */
  readonly text: string;
}

/** Plans the upgrade of a node with this configuration. */
export function nodeUpgrade(text: string, to: KubernetesRelease): NodeUpgrade {
  const { config, components, images } = readImages(text);
  const changes = components.filter((one) => one !== PROXY || !config.cluster.proxy?.disabled)
    .map((component) => {
      const before = images[component.image];
      return [component, { before, after: upgradedImage(before, to) }] as const;
    });
  return {
    images: new Map(changes),
    lost: lostSettings(config, releaseText(to)).map(({ message }) => message),
    text: changes.reduce((done, [component, { after }]) => withImage(done, component, after), text),
  };
}

type Sections = Readonly<Record<string, { readonly image?: string } | undefined>>;

/** Returns the components of a node, their sections as written, and the images that it runs. */
function readImages(text: string) {
  const { raw, config, errors } = parseConfig(text);
  if (!raw || !config) {
    throw new Error(`Cannot read the machine configuration: ${errors[0]?.message ?? ""}`);
  }
  const images = configuredImages(currentConfig(config).config);
  return {
    config,
    components: isControlPlane(config) ? [...CONTROL_PLANE, PROXY, KUBELET] : [KUBELET],
    named: ({ section: [top, name] }: Component) => (raw[top] as Sections | undefined)?.[name],
    images,
  };
}

function upgradedImage(image: string, to: KubernetesRelease): string {
  const tag = `v${releaseText(to)}`;
  const changed = retagged(image, tag);
  // Without its digest, the node would replace a kubelet of Talos by another patch release.
  return retagged(effectiveKubelet(changed), tag);
}

function withImage(config: string, component: Component, image: string): string {
  const path = `/${component.section.join("/")}/image`;
  return patchSettings(config, [{ op: "add", path, value: image }]);
}

/** A version in a tag with its pre-release, and the rest, which names a variant such as `-fat`. */
const VARIANT = /^v?\d+\.\d+\.\d+(?:-(?:alpha|beta|rc)(?:\.?\d+)?(?![a-z]))?(.*)$/;

/** Replaces the version in the tag of an image. A digest only stays if the tag does. */
export function retagged(image: string, version: string): string {
  const [name = ""] = image.split("@");
  const colon = name.indexOf(":", name.lastIndexOf("/") + 1);
  if (colon < 0) return `${name}:${version}`;
  const variant = VARIANT.exec(name.slice(colon + 1))?.[1] ?? "";
  const changed = `${name.slice(0, colon)}:${version}${variant}`;
  return changed === name ? image : changed;
}

/**
 * Returns the value of `--kubernetes-version` without a leading `v`.
 *
 * @throws {TypeError} if no node could use it
 */
export function supportedVersion(text: string): string {
  const fault = kubernetesVersionFault(text);
  if (fault === undefined) return text.replace(/^v/, "");
  throw new TypeError(
    `Cannot use Kubernetes version "${text}": ${fault}; omit --kubernetes-version to use ` +
      KUBERNETES_VERSION,
  );
}

/**
 * Returns why an upgrade is not supported, or undefined if it is: within a minor release or to the
 * next one.
 */
export function pathFault(
  from: KubernetesRelease,
  to: KubernetesRelease,
  supported: readonly string[] = SUPPORTED_KUBERNETES,
): string | undefined {
  const minor = ({ major, minor }: KubernetesRelease): string => `${major}.${minor}`;
  const path = `unsupported upgrade path "${releaseText(from)}" -> "${releaseText(to)}"`;
  if (!supported.includes(minor(to))) {
    return `${path}: this release supports Kubernetes ${supported.join(", ")}`;
  }
  const step = to.major === from.major ? to.minor - from.minor : to.major - from.major > 0 ? 2 : -1;
  if (step < 0) {
    return `${path}: this component must be downgraded first, ` +
      "which requires its node to be reachable";
  }
  if (step <= 1) return undefined;
  return `${path}: upgrade to ${from.major}.${from.minor + 1} first; ` +
    "minor versions cannot be skipped";
}

/** Returns why the API servers cannot go back from one release to another, or undefined. */
export function downgradePathFault(
  from: KubernetesRelease,
  to: KubernetesRelease,
): string | undefined {
  const unknown = [from, to].map(({ major, minor }) => `${major}.${minor}`)
    .find((version) => !SUPPORTED_KUBERNETES.includes(version));
  if (unknown === undefined) return downgradeFault(from.minor, to.minor);
  return "this version of talosctl supports Kubernetes " +
    `${SUPPORTED_KUBERNETES.join(", ")}, but not ${unknown}`;
}
