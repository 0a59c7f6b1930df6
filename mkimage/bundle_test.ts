import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { bundle, bundled, WORKERS } from "./bundle.ts";
import { Tree } from "./files.ts";
import { run } from "./tools.ts";

const SOURCE = `
const calls: string[] = [];
class Thing {
  constructor(readonly name: string) {}
  use() { calls.push("use " + this.name); }
  [Symbol.dispose]() { calls.push("end " + this.name); }
  async [Symbol.asyncDispose]() { calls.push("end " + this.name); }
}
function once() { using thing = new Thing("once"); thing.use(); }
async function later() { await using thing = await Promise.resolve(new Thing("later")); thing.use(); }
once();
await later();
console.log(calls.join(", "));
`;

Deno.test("bundle() still disposes a `using` variable that is referenced only once", async () => {
  await using scratch = await tempDir();
  const entry = `${scratch.path}/entry.ts`;
  const output = `${scratch.path}/entry.js`;
  await Deno.writeTextFile(entry, SOURCE);
  await bundle(entry, output, { tag: "v1", sha: "abc", built: "now" });
  const { stdout } = await new Deno.Command(Deno.execPath(), {
    args: ["run", "--no-config", output],
  }).output();
  const text = new TextDecoder().decode(stdout);
  assert.equal(text, "use once, end once, use later, end later\n");
});

Deno.test("WORKERS has the module of every worker thread of the node program", async () => {
  const main = new URL("../cmd/node/main.ts", import.meta.url);
  const imports = (await Deno.readTextFile(main)).matchAll(
    /(\w+): \(\) => import\("(.+_main\.ts)"\)/g,
  );
  const modules = Array.from(imports, ([, name = "", path = ""]) => [
    name,
    new URL(path.replace("$ffi/", "../../ffi/"), main).pathname,
  ]);
  assert.ok(modules.length > 0);
  assert.deepEqual(WORKERS, Object.fromEntries(modules));
});

Deno.test("bundled() gives the same files for sources in another directory", async () => {
  await using scratch = await tempDir();
  const sources = {
    "main.ts": 'import "./shared.cjs"; await import("./late.ts");',
    "late.ts": 'import shared from "./shared.cjs"; console.log(shared.text);',
    "shared.cjs": 'module.exports = { text: "loaded" }; globalThis.used = true;',
  };
  const results = [];
  for (const place of ["first", "in/second"]) {
    const tree = new Tree(`${scratch.path}/${place}`);
    for (const [name, text] of Object.entries(sources)) await tree.write(`/${name}`, text);
    results.push(await bundled(tree.host("/main.ts"), ["--code-splitting"]));
  }
  assert.deepEqual(results[0], results[1]);
  const { main, chunks } = results[0]!;
  assert.equal(chunks.length, 2);
  const output = new Tree(`${scratch.path}/output`);
  for (const [name, text] of [["main.js", main], ...chunks]) await output.write(`/${name}`, text!);
  const args = ["run", "-A", "--no-config", output.host("/main.js")];
  assert.equal(await run(Deno.execPath(), args), "loaded\n");
});

Deno.test("bundle() gives a program the digests of its release's kubelets", async () => {
  await using scratch = await tempDir();
  const entry = `${scratch.path}/entry.ts`;
  const output = `${scratch.path}/entry.js`;
  await Deno.writeTextFile(entry, "console.log(globalThis.BUILD.kubelets?.v2);");
  await bundle(entry, output, {
    tag: "v1",
    sha: "abc",
    built: "now",
    kubelets: { v2: "sha256:a" },
  });
  assert.equal(await run(Deno.execPath(), ["run", "--no-config", output]), "sha256:a\n");
});

Deno.test("bundled() writes only ASCII, and a regular expression still matches", async () => {
  await using scratch = await tempDir();
  const entry = `${scratch.path}/entry.ts`;
  await Deno.writeTextFile(entry, "export const unit = /^(µs|μs)$/;");
  const { main } = await bundled(entry);
  assert.doesNotMatch(main, /[µμ]/);
  const { unit } = await import(`data:text/javascript,${encodeURIComponent(main)}`);
  assert.deepEqual(["µs", "μs", "us"].map((text) => unit.test(text)), [true, true, false]);
});
