/** Tells which image or extension has a kernel module. Importing it loads all their names. */
import { DEFAULT_MODULES, EXTENSION_MODULES, OTHER_IMAGE_MODULES } from "./image_modules.ts";

export interface ModuleSources {
  /** Whether the flavor metal for amd64 has the module without an extension. */
  readonly isInDefaultImage: boolean;
  /** The provided extensions that add it to the default image. */
  readonly extensions: readonly string[];
  /** The other images that have it if the default one does not: `arm64`, or a flavor. */
  readonly images: readonly string[];
}

/** Returns where a module is. Its name has `_` in place of `-`. */
export function moduleSources(name: string): ModuleSources {
  const has = (names: string) => names.trim().split(/\s/).includes(name);
  const keysIn = (table: Readonly<Record<string, string>>) =>
    Object.keys(table).filter((key) => has(table[key]!));
  return {
    isInDefaultImage: has(DEFAULT_MODULES),
    extensions: keysIn(EXTENSION_MODULES),
    images: keysIn(OTHER_IMAGE_MODULES),
  };
}
