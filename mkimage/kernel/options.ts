/** Reads and compares configuration files of the kernel. */

/** Returns the options of a configuration without `CONFIG_`. One that "is not set" has `n`. */
export function parseOptions(config: string): Map<string, string> {
  const lines = config.matchAll(/^(?:CONFIG_(\w+)=(.*)|# CONFIG_(\w+) is not set)$/gm);
  return new Map([...lines].map(([, name, value, unset]) => [name ?? unset!, value ?? "n"]));
}

/**
 * Checks that `config` has all options of `fragment`. `make olddefconfig` silently changes one that
 * is unknown, lacks a dependency, or is selected by another one.
 *
 * @throws {Error} with all options that differ
 */
export function requireOptions(fragment: string, config: string): void {
  const actual = parseOptions(config);
  const changed = [...parseOptions(fragment)].flatMap(([name, want]) => {
    const has = actual.get(name) ?? "n";
    return has === want ? [] : [`CONFIG_${name} is ${has} instead of ${want}`];
  });
  if (changed.length === 0) return;
  throw new Error(
    `Cannot configure the kernel: ${changed.join(", ")}; ` +
      "compare mkimage/kernel/amd64.config with the dependencies in the kernel's Kconfig files",
  );
}
