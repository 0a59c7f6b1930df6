/** Checks the commands, configurations and links in the documentation. */
import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { output } from "$ffi/testing.ts";
import { applyPatch, parseConfig, parsePatch, validateConfig } from "$lib/config/mod.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { assertDocumented, pagesIn } from "../support/doc_examples.ts";
import { commandsIn, parseFault, talosctlCalls } from "../support/command_parser.ts";
import { Home } from "./spec.ts";

const WRITTEN_PAGES = [
  "README.md",
  "CHANGELOG.md",
  "CONTRIBUTING.md",
  "SECURITY.md",
  "tests/README.md",
  ...pagesIn("docs"),
];
const GENERATED_PAGES = pagesIn("docs/reference");

const readPage = (page: string) => Deno.readTextFile(join(ROOT, page));

const BLOCK = /^( *)```(\w+)\n([^]*?)^ *```$/gm;

/** Returns the code blocks in this language. */
function blocks(text: string, language: string): string[] {
  return [...text.matchAll(BLOCK)].filter(([, , name]) => name === language)
    .map(([, indent, , code = ""]) => code.replaceAll(new RegExp(`^${indent}`, "gm"), ""));
}

/** Returns the calls of talosctl in a page's code blocks, including those in example output. */
function blockCommands(text: string): string[] {
  const scripts = blocks(text, "sh").flatMap((code) => code.replaceAll("\\\n", " ").split("\n"));
  const examples = blocks(text, "console").map((code) => code.replaceAll(/^\$ /gm, ""));
  return [...scripts.flatMap(talosctlCalls), ...examples.flatMap(commandsIn)];
}

/**
 * Returns the calls of talosctl in a page's sentences. Unless the reader is told to run one, it may
 * be just a command's name, so it gets `--help`, which makes the arguments optional.
 */
function inlineCommands(text: string): string[] {
  const spans = text.replaceAll(BLOCK, "").matchAll(/(\b(?:run|use|with)\s+)?`([^`]+)`/gi);
  return [...spans].flatMap(([, instruction, code = ""]) =>
    talosctlCalls(code.replaceAll(/\s+/g, " ")).map((call) => instruction ? call : `${call} --help`)
  );
}

for (const page of [...WRITTEN_PAGES, ...GENERATED_PAGES]) {
  Deno.test(`talosctl accepts the commands in ${page}`, async () => {
    const text = await readPage(page);
    const faults: string[] = [];
    for (const command of [...blockCommands(text), ...inlineCommands(text)]) {
      const fault = await parseFault(command);
      if (fault) faults.push(`${command}: ${fault}`);
    }
    assert.deepEqual(faults, []);
  });
}

for (const page of [...WRITTEN_PAGES, ...GENERATED_PAGES]) {
  Deno.test(`the links and tasks in ${page} exist`, async () => {
    const text = await readPage(page);
    const { tasks } = JSON.parse(await readPage("deno.json"));
    for (const [, task = ""] of text.matchAll(/deno task ([a-z][\w:-]*)/g)) {
      assert.ok(Object.hasOwn(tasks, task), `deno.json has no task "${task}"`);
    }
    for (const [, link = ""] of text.replaceAll(BLOCK, "").matchAll(/\]\(([^)]+)\)/g)) {
      if (/^https?:/.test(link)) continue;
      const [path = "", anchor] = link.split("#");
      const target = await readPage(path === "" ? page : join(dirname(page), path));
      const anchors = [...target.matchAll(/^#+ (.*)$/gm)].map(([, title = ""]) =>
        title.toLowerCase().replaceAll(/[^\w -]/g, "").replaceAll(" ", "-")
      );
      assert.ok(anchor === undefined || anchors.includes(anchor), `${link} does not exist`);
    }
  });
}

Deno.test("README.md links to each page under Documentation", async () => {
  const [, list = ""] = (await readPage("README.md")).split("\n## Documentation\n");
  const pages = [...WRITTEN_PAGES, ...GENERATED_PAGES];
  assert.deepEqual(pages.filter((page) => !list.includes(`](${page})`)), ["README.md"]);
});

Deno.test("the files linked in docs/architecture.md define the functions and constants named there", async () => {
  const text = await readPage("docs/architecture.md");
  const named = [...text.matchAll(/`(\w+)(?:\(\))?` in \[[^\]]+\]\(\.\.\/([^)]+)\)/g)];
  assert.ok(named.length >= 10);
  for (const [, name = "", path = ""] of named) {
    assert.match(await readPage(path), new RegExp(`\\b(function|const|class) ${name}\\b`), path);
  }
});

Deno.test("every console block is an example that a test names", async () => {
  const tests = await output("grep", ["-rlF", "assertDocumented", join(ROOT, "tests")]);
  const code = tests.trim().split("\n").map((path) => Deno.readTextFileSync(path)).join("");
  for (const page of WRITTEN_PAGES) {
    const examples = (await readPage(page)).matchAll(/(?:<!-- example: (\S+) -->\s+)?```console/g);
    for (const [, name] of examples) {
      assert.ok(name, `${page} has a console block without an example comment`);
      assert.ok(code.includes(`("${name}",`), `no test runs the example "${name}" in ${page}`);
    }
  }
});

Deno.test("the guides show the current output of the commands that work offline", async () => {
  await using home = await Home.make();
  const example = async (name: string, command: string) => {
    const { stdout, stderr } = await home.runVerbatim(command.split(" "));
    const printed = (stdout + stderr).replaceAll(home.path, "/home/me");
    assertDocumented(name, `talosctl ${command}`, printed);
  };
  const cluster = "demo https://10.0.0.5:6443";
  const nodes = "--control-planes cp1=10.0.0.5 --workers w1=10.0.0.6";
  await example("gen-cluster", `gen cluster ${cluster} ${nodes}`);

  const extensions = ["amdgpu", "i915", "xe"].map((image) => ({ image }));
  const graphics = { machine: { install: { extensions } } };
  await Deno.mkdir("demo/worker", { recursive: true });
  await Deno.writeTextFile("demo/worker/graphics.yaml", JSON.stringify(graphics));
  await example("render-extensions", "render --folder demo");

  await home.run(`gen config ${cluster}`.split(" "));
  const mistake = "machine: {network: {interfaces: [{interface: eth0, cidr: 10.0.0.300/24}]}}";
  const worker = await Deno.readTextFile("worker.yaml");
  await Deno.writeTextFile("worker.yaml", applyPatch(worker, parsePatch(mistake)));
  await example("validate", "validate --config worker.yaml --mode metal");
});

/** Network settings that a machine can have before a user applies an example. */
const BEFORE = {
  "none": "machine: {}",
  "DHCP": "machine: {network: {interfaces: [{interface: eth0, dhcp: true}]}}",
  "a static address": "machine: {network: {interfaces: [{interface: eth0, cidr: 10.0.0.7/24}]}}",
};

for (const [settings, before] of Object.entries(BEFORE)) {
  Deno.test(`the examples are valid with these network settings: ${settings}`, async () => {
    await using home = await Home.make();
    await home.run(["gen", "config", "test", "https://10.0.0.5:6443"]);
    const generated = await Deno.readTextFile(home.at("controlplane.yaml"));
    const config = applyPatch(generated, parsePatch(before));
    const examples = blocks(
      await readPage("docs/network.md") + await readPage("docs/storage.md"),
      "yaml",
    );
    assert.ok(examples.length > 0);
    for (const example of examples) {
      const text = applyPatch(config, parsePatch(example));
      const { errors, warnings } = validateConfig(parseConfig(text), { mode: "metal" });
      // A member of a bond keeps its previous settings, which the node ignores with a warning.
      const hasMember = settings !== "none" && /bond:|BridgeConfig/.test(example);
      const findings = hasMember ? errors : [...errors, ...warnings];
      assert.deepEqual(findings.map(({ message }) => message), [], example);
    }
  });
}
