/** The setting `machine.registries`. */
import { basename, dirname } from "node:path/posix";
import { isControlPlane } from "$lib/config/mod.ts";
import { type Registries, registryHosts } from "$lib/containerd/mod.ts";
import type { Setting } from "../settings/setting.ts";
import type { PodRegistries } from "./pod_registries.ts";

interface RegistriesSpec {
  readonly registries: Registries;
  /** Whether pods may get their images from the mirrors of add-ons such as Spegel. */
  readonly usesAddons: boolean;
}

/** Writes the files that both containerd instances read at each pull. */
export function registriesSetting(
  pods: PodRegistries,
  log: (line: string) => void,
): Setting<RegistriesSpec> {
  return {
    name: "registries",
    plan: (config) => ({
      registries: config.machine.registries ?? {},
      usesAddons: !isControlPlane(config),
    }),
    apply({ registries, usesAddons }) {
      const link = (configured: readonly string[]) => pods.configure(configured, usesAddons);
      return writeRegistryHosts(pods.directories.node, registries, log, link);
    },
  };
}

/**
 * Replaces the registry settings in `directory`. Logs those that containerd does not support.
 *
 * @param onWritten gets the names of the new subdirectories, while the old ones still exist
 */
export async function writeRegistryHosts(
  directory: string,
  registries: Registries,
  log: (line: string) => void,
  onWritten: (names: readonly string[]) => void = () => {},
): Promise<void> {
  const { files, faults } = registryHosts(registries, directory);
  for (const fault of faults) log(fault);
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  const written = new Set(files.map(({ path }) => path));
  for (const { path, text } of files) {
    await Deno.mkdir(dirname(path), { recursive: true, mode: 0o700 });
    // containerd reads the file at each pull, so replace it atomically.
    await Deno.writeTextFile(`${path}.new`, text, { mode: 0o600 });
    await Deno.rename(`${path}.new`, path);
  }
  onWritten(files.map(({ path }) => basename(dirname(path))));
  await removeOthers(directory, written);
}

/** Removes everything below `directory` but the files in `kept`, such as the keys of clients. */
async function removeOthers(directory: string, kept: ReadonlySet<string>): Promise<void> {
  for await (const { name } of Deno.readDir(directory)) {
    const path = `${directory}/${name}`;
    if ([...kept].some((one) => one.startsWith(`${path}/`))) await removeOthers(path, kept);
    else if (!kept.has(path)) await Deno.remove(path, { recursive: true });
  }
}
