import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { output } from "$ffi/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { parseClusterFile } from "./cluster_file.ts";
import { updateGitignore } from "./gitignore.ts";

const OLDER_RULES =
  `# These files contain unencrypted secrets. Commit secrets.sops.yaml, which SOPS encrypts.
secrets.yaml
new-secrets*.yaml
output/
talosconfig
kubeconfig
*.key
`;

async function write(directory: string, files: Record<string, string>): Promise<void> {
  for (const [name, text] of Object.entries(files)) {
    await Deno.mkdir(dirname(join(directory, name)), { recursive: true });
    await Deno.writeTextFile(join(directory, name), text);
  }
}

function folderIn(directory: string, fields: object = {}) {
  const text = JSON.stringify({
    clusterName: "a",
    clusterEndpoint: "https://192.0.2.1:6443",
    kubernetesVersion: "1.37.3",
    nodes: [{ host: "a", ip: "192.0.2.1", role: "control-plane" }],
    ...fields,
  });
  return parseClusterFile({ path: join(directory, "topf.yaml"), text, hidden: [] });
}

Deno.test("updateGitignore() converts older rules, and keeps what the user tracks or ignores", async () => {
  await using repository = await tempDir();
  const directory = join(repository.path, "demo");
  await output("git", ["init", "-q", repository.path]);
  await write(repository.path, { ".gitignore": "private/\n" });
  const tracked = [".sops.yaml", "all/a.yaml", "apps/a.yaml", "secrets.sops.yaml", "topf.yaml"];
  const ignored = ["admin", "all/a.log", "all/secrets.yaml", "etcd.db.previous-1", "private/a"];
  await write(directory, {
    ...Object.fromEntries([...tracked, ...ignored].map((name) => [name, ""])),
    ".gitignore": `*.log\n\n${OLDER_RULES}`,
  });
  const visible = async () =>
    (await output("git", ["-C", directory, "ls-files", "-o", "--exclude-standard"])).split("\n");
  assert.ok((await visible()).includes("admin"));
  assert.equal(await updateGitignore(folderIn(directory)), join(directory, ".gitignore"));
  assert.deepEqual((await visible()).filter(Boolean), [".gitignore", ...tracked]);
  assert.equal(await updateGitignore(folderIn(directory)), undefined);

  await write(directory, { "patches/all/b.yaml": "", "image.yaml": "" });
  await updateGitignore(folderIn(directory, { patchesDir: "patches", schematicId: "@image.yaml" }));
  const added = (await visible()).filter((name) => /^(patches|image)/.test(name));
  assert.deepEqual(added, ["image.yaml", "patches/all/b.yaml"]);
});

Deno.test("updateGitignore() leaves a .gitignore that talosctl didn't write", async () => {
  await using folder = await tempDir();
  assert.equal(await updateGitignore(folderIn(folder.path)), undefined);
  await write(folder.path, { ".gitignore": "secrets.yaml\n" });
  assert.equal(await updateGitignore(folderIn(folder.path)), undefined);
  assert.equal(await Deno.readTextFile(join(folder.path, ".gitignore")), "secrets.yaml\n");
});
