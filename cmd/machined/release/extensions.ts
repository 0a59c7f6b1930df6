/** Selects the extensions for an installation or upgrade, and reports any that are missing. */
import { isUnder, type MachineConfig } from "$lib/config/mod.ts";
import {
  BUILT_IN_EXTENSIONS,
  extensionChanges,
  findPart,
  INSTALLER,
  isExtensionName,
  type Manifest,
  namedExtensions,
  PROVIDED_EXTENSIONS,
} from "$lib/image/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { invalidValue, type RunningConfig } from "../config/store.ts";
import { type HostExtensions, nodeExtensions } from "../init/extensions.ts";
import type { Task } from "../init/sequencer.ts";
import type { Releases } from "./releases.ts";

const FIELD = "machine.install.extensions";

/** Returns the names of all extensions in the running release, whether or not they are in use. */
function namesInRelease({ running, addable, refused }: HostExtensions): string[] {
  return [...[...running, ...addable].map(({ name }) => name), ...Object.keys(refused)];
}

/**
 * Returns the extensions whose layers the installer must write to the slot. Ignores names that are
 * in neither the new release nor the running one: a node's first configuration can list any
 * extension, and one configuration can be shared across architectures.
 *
 * @throws {Error} if the node would lose a configured extension, or if the slot is too small
 */
export function selectLayers(
  manifest: Manifest,
  config: Pick<RunningConfig, "config" | "invalid"> | undefined,
  host: HostExtensions,
): string[] {
  const { version, extensions = [], provided = [], slotBytes = Infinity } = manifest;
  // The node ignores the invalid value, which may have listed an extension that it needs.
  const invalid = invalidValue(config, FIELD) ??
    config?.invalid?.find(({ path }) => isUnder(path, FIELD.split(".")))?.message;
  if (invalid !== undefined && nodeExtensions(host, true).added.length > 0) {
    throw new Error(`cannot determine which extensions the node needs: ${invalid}; fix ${FIELD}`);
  }
  const named = namedExtensions(config?.config.machine.install);
  const offered = [...extensions, ...provided].map(({ name }) => name);
  const lost = named.filter((name) => !offered.includes(name))
    .filter((name) => namesInRelease(host).includes(name));
  if (lost.length > 0) {
    throw new Error(
      `release ${version} does not include the extension ${lost.join(", ")}; use another ` +
        `installer image, or remove the extension from ${FIELD}`,
    );
  }
  const selected = provided.filter(({ name, isBuiltIn }) => !isBuiltIn && named.includes(name));
  const names = selected.map(({ name }) => name);
  const sizeBytes = selected.reduce(
    (sum, { layer }) => sum + (layer?.sizeBytes ?? 0),
    findPart(manifest, INSTALLER.bootProgram).sizeBytes,
  );
  if (selected.length === 0 || sizeBytes <= slotBytes) return names;
  throw new Error(
    `the release needs ${megabytes(sizeBytes)} with the extensions ${names.join(", ")}, but a ` +
      `boot slot only has room for ${megabytes(slotBytes)}; remove an extension from ${FIELD}`,
  );
}

function megabytes(bytes: number): string {
  return `${(bytes / 1e6).toFixed(1)} MB`;
}

/**
 * Returns an error message if a change adds an extension that doesn't exist. The first
 * configuration isn't checked, because it may install a different release.
 */
export function unknownExtensionFault(
  next: MachineConfig,
  running: MachineConfig | undefined,
  host: HostExtensions,
): string | undefined {
  if (!running) return undefined;
  const known = [...new Set([...PROVIDED_EXTENSIONS, ...namesInRelease(host)])].sort();
  const saved = namedExtensions(running.machine.install);
  const unknown = namedExtensions(next.machine.install)
    .find((name) => !known.includes(name) && !saved.includes(name));
  if (unknown === undefined) return undefined;
  return `Cannot use ${FIELD}: this release does not include the extension ` +
    `${JSON.stringify(unknown)}; available: ${known.join(", ")}`;
}

/** Returns a problem for each extension that should be running but isn't. */
export function extensionProblems(
  config: MachineConfig | undefined,
  host: HostExtensions,
  hasSlots: boolean,
): Problem[] {
  const isRefused = (name: string) => Object.hasOwn(host.refused, name);
  const named = namedExtensions(config?.machine.install)
    // Invalid entries have no name, and are reported separately.
    .filter((name) => name !== "")
    // Refused extensions are reported below. Built-in ones, such as microcode, may not apply here.
    .filter((name) => !isRefused(name) && !BUILT_IN_EXTENSIONS.includes(name));
  const { add, unavailable } = extensionChanges(named, nodeExtensions(host, hasSlots));
  const whyNot = (name: string) =>
    namesInRelease(host).includes(name)
      ? "it can only be added on a machine that booted from its disk"
      : "this release does not include it";
  return [
    ...Object.entries(host.refused).map(([name, reason]): Problem => ({
      code: "extension.missing",
      subject: name,
      detail: `the extension ${name} was skipped at boot: ${reason}`,
    })),
    ...add.map((name): Problem => ({
      code: "extension.missing",
      subject: name,
      detail: `the configuration lists the extension ${name}, but it is not installed on this node`,
    })),
    ...unavailable.map((name): Problem => ({
      code: "extension.unavailable",
      subject: isExtensionName(name) ? name : "-",
      detail: `the configuration lists the extension ${JSON.stringify(name)}, but ${whyNot(name)}`,
    })),
  ];
}

/**
 * Fails the boot if a release on trial is missing an extension, so that the machine falls back to
 * the old release before running any pods. A confirmed release boots without the extension.
 */
export function requireExtensions(
  { releases, extensions }: {
    readonly releases: Pick<Releases, "onTrial" | "slots">;
    readonly extensions: HostExtensions;
  },
): Task {
  return {
    name: "requireExtensions",
    async run() {
      const { onTrial, slots } = releases;
      if (!onTrial || !slots) return;
      const record = await slots.record();
      const wanted = record?.slot === slots.running ? record.layers ?? [] : [];
      const isRunning = (name: string) => extensions.running.some((found) => found.name === name);
      const name = [...Object.keys(extensions.refused), ...wanted].find((name) => !isRunning(name));
      if (name === undefined) return;
      const reason = extensions.refused[name] ?? "the boot loader did not find its file";
      throw new Error(`the extension ${name} is missing: ${reason}`);
    },
  };
}
