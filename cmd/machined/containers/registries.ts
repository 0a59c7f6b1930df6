/** The setting `machine.registries`. */
import { dirname } from "node:path/posix";
import { type Registries, registryHosts } from "$lib/containerd/mod.ts";
import { REGISTRY_HOSTS_DIRECTORY } from "$lib/role/paths.ts";
import type { Setting } from "../settings/setting.ts";

/** Writes the files that both containerd instances read at each pull. */
export function registriesSetting(log: (line: string) => void): Setting<Registries> {
  return {
    name: "registries",
    plan: ({ machine }) => machine.registries ?? {},
    apply: (registries) => writeRegistryHosts(REGISTRY_HOSTS_DIRECTORY, registries, log),
  };
}

/** Replaces the registry settings in `directory`. Logs those that containerd does not support. */
export async function writeRegistryHosts(
  directory: string,
  registries: Registries,
  log: (line: string) => void,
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
