import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { createMountSources } from "./service.ts";

Deno.test("createMountSources() creates missing directories, and leaves out mounts that cannot exist", async () => {
  await using root = await tempDir();
  const [file, directory, invalid] = ["file", "a/b", "file/c"].map((name) =>
    `${root.path}/${name}`
  );
  await Deno.writeTextFile(file!, "");
  const directories = [file!, directory!, invalid!];
  const mounts = [...directories, "/dev"].map((source) => ({ source, destination: source }));
  const lines: string[] = [];
  const spec = await createMountSources(
    { directories, spec: { args: ["kubelet"], cgroup: "/kubelet", mounts } },
    (line) => void lines.push(line),
  );
  assert.deepEqual(spec.mounts, mounts.filter((_, i) => i !== 2));
  assert.equal((await Deno.stat(directory!)).isDirectory, true);
  assert.equal(lines.length, 1);
  assert.match(lines[0]!, /^machine\.kubelet\.extraMounts: .*\/file\/c is not mounted: /);
});
