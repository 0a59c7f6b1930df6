/**
 * Selects the boot entry like systemd-boot. Implemented separately, so that the test does not rely
 * on the code under test.
 */

/** An entry of the boot menu. */
export interface MenuEntry {
  readonly file: string;
  readonly program: string;
  readonly version: number;
  /** Remaining boot attempts; undefined if they are not counted. */
  readonly triesLeft?: number;
}

/** Parses an entry. Returns undefined if it names no program. */
export function readEntry(file: string, text: string): MenuEntry | undefined {
  const field = (name: string) => new RegExp(`^${name}\\s+(.+)$`, "m").exec(text)?.[1]?.trim();
  const program = field("efi");
  if (program === undefined) return undefined;
  const tries = /\+(\d+)(?:-\d+)?\.conf$/.exec(file)?.[1];
  return {
    file,
    program,
    version: Number(field("version") ?? 0),
    ...tries === undefined ? {} : { triesLeft: Number(tries) },
  };
}

/**
 * Returns the entry that boots: the highest version with an existing program and remaining
 * attempts.
 */
export function startedEntry(
  entries: readonly MenuEntry[],
  exists: (program: string) => boolean,
): MenuEntry | undefined {
  const bootable = entries.filter(({ program }) => exists(program));
  const rank = ({ triesLeft }: MenuEntry) => triesLeft === 0 ? 1 : 0;
  return bootable.toSorted((a, b) => rank(a) - rank(b) || b.version - a.version)[0];
}
