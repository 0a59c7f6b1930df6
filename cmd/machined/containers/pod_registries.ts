/**
 * Decides whose registry settings apply to the images of pods: those of the node, or the mirrors
 * that an add-on such as Spegel has written. containerd reads only one directory, so that one has a
 * link for each registry. The node never writes to the directory of add-ons, nor reads its files.
 *
 * A control plane ignores add-ons for all registries. Any pod can pose as a Spegel peer and answer
 * for a tag, and no list of protected images would be complete: the kubelet also pulls what the
 * DaemonSets of another control plane's configuration or release name.
 */
import { type Controller, weak } from "$lib/cosi/mod.ts";
import { Service } from "$lib/resources/mod.ts";
import {
  ADDON_HOSTS_DIRECTORY,
  POD_HOSTS_DIRECTORY,
  REGISTRY_HOSTS_DIRECTORY,
} from "$lib/role/paths.ts";

export interface HostsDirectories {
  /** The settings of `machine.registries`, with logins and keys. */
  readonly node: string;
  /** Pods mount this one. */
  readonly addons: string;
  /** containerd reads this one. */
  readonly links: string;
}

const DIRECTORIES: HostsDirectories = {
  node: REGISTRY_HOSTS_DIRECTORY,
  addons: ADDON_HOSTS_DIRECTORY,
  links: POD_HOSTS_DIRECTORY,
};

/** containerd uses this entry for all registries that have none. */
const DEFAULT = "_default";
/** A link is created under this name, and then replaces the old one atomically. */
const NEW_LINK = "_new";

/** Keeps the links. Its methods are synchronous, so that two updates never overlap. */
export class PodRegistries {
  #settings: { configured: readonly string[]; usesAddons: boolean } | undefined;

  constructor(readonly directories: HostsDirectories = DIRECTORIES) {}

  /**
   * @param configured the entries of the node's directory
   * @param usesAddons whether the mirrors of add-ons apply to all other registries
   */
  configure(configured: readonly string[], usesAddons: boolean): void {
    this.#settings = { configured, usesAddons };
    this.update();
  }

  /** Follows the entries in the directory of add-ons. Does nothing before `configure()`. */
  update(): void {
    if (!this.#settings) return;
    const { configured, usesAddons } = this.#settings;
    const { node, addons, links } = this.directories;
    const own = new Map(configured.map((name) => [name, `${node}/${name}`]));
    // The mirrors of `*` are the node's settings for every registry.
    if (!usesAddons || own.has(DEFAULT)) return replaceLinks(links, own);
    const taken = new Set([...own.keys()].flatMap((name) => [name, withoutColon(name)]));
    // containerd ignores a link without a target, so `_default` works as soon as it is written.
    const ofAddons = [...registriesIn(addons), DEFAULT].filter((name) => !taken.has(name));
    const foreign = ofAddons.map((name) => [name, `${addons}/${name}`] as const);
    replaceLinks(links, new Map([...own, ...foreign]));
  }
}

/** containerd prefers the entry `host_5000_` to `host:5000`. */
function withoutColon(registry: string): string {
  return registry.replace(/:([^:]*)$/, "_$1_");
}

/** Leaves out names such as `_backup`, which are no host names. */
function registriesIn(directory: string): string[] {
  return [...Deno.readDirSync(directory)].map(({ name }) => name)
    .filter((name) => !name.startsWith("_"));
}

/** Creates the links in their order, and then removes all others. */
function replaceLinks(directory: string, targets: ReadonlyMap<string, string>): void {
  Deno.mkdirSync(directory, { recursive: true, mode: 0o700 });
  const present = new Map(
    [...Deno.readDirSync(directory)].filter(({ isSymlink }) => isSymlink)
      .map(({ name }) => [name, Deno.readLinkSync(`${directory}/${name}`)]),
  );
  if (present.delete(NEW_LINK)) Deno.removeSync(`${directory}/${NEW_LINK}`);
  for (const [name, target] of targets) {
    if (present.get(name) === target) continue;
    Deno.symlinkSync(target, `${directory}/${NEW_LINK}`);
    Deno.renameSync(`${directory}/${NEW_LINK}`, `${directory}/${name}`);
  }
  for (const name of present.keys()) {
    if (!targets.has(name)) Deno.removeSync(`${directory}/${name}`);
  }
}

/** Updates the links when an add-on adds or removes a registry. */
export function podRegistriesController(registries: PodRegistries): Controller {
  return {
    name: "cri.PodRegistriesController",
    inputs: [weak(Service, "cri")],
    outputs: [],
    async run(rt) {
      let isWatching = false;
      for await (const pass of rt.passes()) {
        // The boot mounts the directory of add-ons before it starts containerd.
        if (!isWatching && (await pass.find(Service, "cri"))?.healthy) {
          rt.wakeOn(changesIn(registries.directories.addons, (line) => rt.log(line)));
          isWatching = true;
        }
        if (isWatching) registries.update();
      }
    },
  };
}

function changesIn(directory: string, log: (line: string) => void) {
  const watcher = Deno.watchFs(directory, { recursive: false });
  return {
    async *watch(signal: AbortSignal) {
      signal.addEventListener("abort", () => watcher.close(), { once: true });
      try {
        // Each update reads the directory, which is an event too.
        for await (const { kind } of watcher) if (kind !== "access") yield;
      } catch (error) {
        log(`Cannot watch ${directory}: ${error}`);
      }
    },
  };
}
