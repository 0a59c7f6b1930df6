import assert from "node:assert/strict";
import { join } from "node:path";
import { writeLauncher } from "./launcher.ts";

for (
  const [title, packagedAt, replaced] of [
    ["replaces a packaged talosctl that is older than its sources", 1_000, true],
    ["keeps a packaged talosctl that is newer than its sources", 3_000, false],
  ] as const
) {
  Deno.test(`writeLauncher() ${title}`, async () => {
    const root = await Deno.makeTempDir();
    const path = join(root, "talosctl");
    const source = join(root, "main.ts");
    await Deno.writeTextFile(path, "#!/bin/sh\n# talosctl v0.1.0, portable\n");
    await Deno.utime(path, packagedAt, packagedAt);
    await Deno.writeTextFile(source, "");
    await Deno.utime(source, 2_000, 2_000);
    const logged: string[] = [];
    await writeLauncher(path, [source], (line) => logged.push(line));
    const text = await Deno.readTextFile(path);
    assert.equal(text.includes("# Runs talosctl from its sources."), replaced);
    assert.equal(logged.length, replaced ? 1 : 0);
    await Deno.remove(root, { recursive: true });
  });
}
