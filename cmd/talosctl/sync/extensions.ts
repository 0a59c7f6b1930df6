/** Compares the extensions of a node with its folder. A difference needs an upgrade. */
import { effectiveInstaller, installerOfRelease } from "$lib/config/image_names.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import {
  BUILT_IN_EXTENSIONS,
  type ExtensionChanges,
  extensionChanges,
  isExtensionName,
  namedExtensions,
  type NodeExtensions,
  PROVIDED_EXTENSIONS,
} from "$lib/image/mod.ts";
import { AvailableExtension, ExtensionStatus } from "$lib/resources/mod.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf } from "../client/errors.ts";
import { listSpecs } from "../client/resources.ts";
import type { Rendered } from "../folder/mod.ts";
import { LIST_OPTIONS } from "../session.ts";

/** Asks the only node of each client that `client` returns. */
export async function readNodeExtensions(client: () => Client): Promise<NodeExtensions> {
  const [running = [], available = []] = await Promise.all([
    unlessUnknown(listSpecs(client(), ExtensionStatus, LIST_OPTIONS)),
    unlessUnknown(availableNames(client())),
  ]);
  // The plan prints these names, and a worker can send any text.
  const names = (specs: typeof running) =>
    specs.map(({ metadata }) => metadata.name).filter(isExtensionName);
  return {
    builtIn: names(running.filter(({ added }) => !added)),
    added: names(running.filter(({ added }) => added)),
    available,
  };
}

async function availableNames(client: Client): Promise<string[]> {
  const { namespace, type } = AvailableExtension;
  const answers = client.stream(ResourceService.method.list, { namespace, type }, LIST_OPTIONS);
  return (await Array.fromAsync(answers))
    .flatMap(({ message }) => message.resource?.metadata?.id ?? []);
}

/** Returns undefined if the node does not serve the resources, as with a Talos node. */
export async function unlessUnknown<T>(answer: Promise<T>): Promise<T | undefined> {
  try {
    return await answer;
  } catch (error) {
    const { status } = failureOf("", error);
    if (status === "NotFound" || status === "Unimplemented") return undefined;
    throw error;
  }
}

/**
 * Predicts the extensions of a node after an upgrade, from the ones that this talosctl knows. The
 * step that adds the others asks the node again.
 */
export function extensionsAfterUpgrade(
  now: NodeExtensions,
  running: MachineConfig,
): NodeExtensions {
  const provided = PROVIDED_EXTENSIONS.filter((name) => !BUILT_IN_EXTENSIONS.includes(name));
  const available = [...new Set([...provided, ...now.available])];
  const named = namedExtensions(running.machine.install);
  return {
    // A build of one's own most likely keeps the extensions that no release has.
    builtIn: [...BUILT_IN_EXTENSIONS, ...now.builtIn.filter((name) => !available.includes(name))],
    added: named.filter((name) => available.includes(name)),
    available,
  };
}

export function wantedChanges({ config }: Rendered, node: NodeExtensions): ExtensionChanges {
  return extensionChanges(namedExtensions(config.machine.install), node);
}

/** Returns, for example, "add the extensions i915, xe, and remove the extension nfsd". */
export function changeSummary({ add, remove }: ExtensionChanges): string {
  const parts = [
    ...add.length > 0 ? [`add ${extensionList(add)}`] : [],
    ...remove.length > 0 ? [`remove ${extensionList(remove)}`] : [],
  ];
  return parts.join(", and ");
}

export function extensionList(names: readonly string[]): string {
  return `the extension${names.length > 1 ? "s" : ""} ${names.join(", ")}`;
}

/**
 * Returns the installer of the release that a node runs. `machine.install.image` gives only the
 * repository, because its tag is outdated after an upgrade by a pool or by `talosctl upgrade`.
 */
export function installerFor({ installer, config }: Rendered, release: string): string {
  const image = installer ?? effectiveInstaller(config.machine.install?.image);
  return installerOfRelease(image, release);
}
