/** `dist/talosctl` of a working copy: a script that runs talosctl from its sources. */
import { dirname, join } from "node:path";
import { writeAtomically } from "$lib/files/mod.ts";
import { CACHE, ROOT } from "./paths.ts";
import { newestSource, oldestOf } from "./stale.ts";

/** Source directories and files of talosctl. */
export const TALOSCTL_SOURCES = ["cmd/talosctl", "lib", "proto/gen", "deno.json"]
  .map((name) => join(ROOT, name));

const MARK = "# Runs talosctl from its sources.";

/** Creates the script at `path`. Keeps a packaged program that is newer than `sources`. */
export async function writeLauncher(
  path: string,
  sources: readonly string[],
  say: (line: string) => void,
): Promise<void> {
  const start = await Deno.readFile(path).catch(() => new Uint8Array());
  const existing = new TextDecoder().decode(start.subarray(0, 200));
  if (existing !== "" && !existing.includes(MARK)) {
    if (await newestSource(sources) <= (await oldestOf([path]) ?? 0)) return;
    say(
      "replacing dist/talosctl, which is older than its sources, with a script that runs them; " +
        '"deno task compile --only talosctl" packages it again',
    );
  }
  await Deno.mkdir(dirname(path), { recursive: true });
  await writeAtomically(path, launcher(), 0o755);
}

function launcher(): string {
  const quoted = (word: string): string => `'${word.replaceAll("'", "'\\''")}'`;
  const main = join(ROOT, "cmd", "talosctl", "main.ts");
  const args = `run -A --quiet --no-prompt ${quoted(main)} "$@"`;
  return `#!/bin/sh
${MARK} "deno task compile" makes a program for other machines.
for programs in ${quoted(CACHE)}/qemu-*/bin; do
  [ -d "$programs" ] && PATH=$programs:$PATH
done
export PATH
deno=${quoted(Deno.execPath())}
[ -x "$deno" ] || exec npx -y deno@${Deno.version.deno} ${args}
exec "$deno" ${args}
`;
}
