/** Opens a saved cluster folder, and the talosconfig that was generated from it. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { parseAllDocuments } from "yaml";
import { keyMatches, signerOf } from "$lib/pki/mod.ts";
import { credentials, Talosconfig } from "$lib/talosconfig/mod.ts";
import { updateGitignore } from "../../cmd/talosctl/folder/gitignore.ts";
import { readClusterFile } from "../../cmd/talosctl/folder/mod.ts";
import { serveIdentity } from "../../cmd/talosctl/serve/identity.ts";
import { HOST, sampleCopy, sampleFolder, sampleText } from "./samples.ts";

function valuesOf(yaml: string): unknown[] {
  return parseAllDocuments(yaml).map((document) => document.toJS());
}

Deno.test("openFolder() reads the nodes of a saved folder", async () => {
  const { clusterName, nodes, warnings } = await sampleFolder();
  assert.deepEqual([clusterName, warnings], ["demo", []]);
  assert.deepEqual(nodes.map(({ host, address, role, data }) => [host, address, role, data]), [
    ["cp1", "192.0.2.11", "control-plane", {}],
    ["w1", "192.0.2.21", "worker", { macAddr: "02:00:00:00:00:21" }],
  ]);
});

// Any difference would make `sync` change a cluster whose folder nobody has edited.
Deno.test("render() returns the same configurations for a saved folder", async () => {
  const folder = await sampleFolder();
  for (const node of folder.nodes) {
    const saved = await sampleText(`rendered/${node.host}.yaml`);
    assert.deepEqual(valuesOf(folder.render(node).text), valuesOf(saved));
  }
});

// The sample has another name, because it would hide the other samples from Git.
Deno.test("updateGitignore() converts a saved .gitignore and keeps its rules", async () => {
  await using copy = await sampleCopy("folder");
  const path = join(copy.path, ".gitignore");
  const saved = await sampleText("folder.gitignore");
  await Deno.writeTextFile(path, saved);
  assert.equal(await updateGitignore(await readClusterFile(HOST, copy.path)), path);
  const rules = (await Deno.readTextFile(path)).split("\n");
  const expected = ["/*", "!/topf.yaml", ...saved.match(/^[^#\n].*/gm) ?? []];
  assert.deepEqual(expected.filter((rule) => !rules.includes(rule)), []);
});

Deno.test("serveIdentity() keeps the CA in a saved serve.key", async () => {
  await using copy = await sampleCopy("folder");
  const cluster = await readClusterFile(HOST, copy.path);
  const { ca, created } = await serveIdentity(HOST, cluster, "192.0.2.2");
  assert.equal(created, undefined);
  assert.ok((await sampleText("folder/serve.key")).endsWith(ca));
});

Deno.test("Talosconfig reads a saved context", async () => {
  const { secrets } = await sampleFolder();
  const context = Talosconfig.parse(await sampleText("talosconfig")).select();
  assert.deepEqual(context.endpoints, ["192.0.2.11"]);
  const { ca, crt, key } = credentials("demo", context);
  assert.equal(ca, secrets.ca.crt);
  assert.ok(await signerOf(crt, ca));
  assert.ok(keyMatches(crt, key));
});
