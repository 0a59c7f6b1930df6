import assert from "node:assert/strict";
import { parse } from "yaml";
import { configOfResource, configText, MAX_CONFIG_BYTES, parseYaml } from "./yaml.ts";

const utf16 = (text: string, bigEndian: boolean): Uint8Array => {
  const view = new DataView(new ArrayBuffer(text.length * 2));
  for (let i = 0; i < text.length; i++) view.setUint16(i * 2, text.charCodeAt(i), !bigEndian);
  return new Uint8Array(view.buffer);
};

const READ: [string, Uint8Array][] = [
  ["UTF-8", new TextEncoder().encode("a: ü")],
  ["UTF-8 with a byte order mark", new TextEncoder().encode("\uFEFFa: ü")],
  ["little endian UTF-16 with a byte order mark", utf16("\uFEFFa: ü", false)],
  ["big endian UTF-16 with a byte order mark", utf16("\uFEFFa: ü", true)],
];
for (const [name, bytes] of READ) {
  Deno.test(`configText() reads ${name}`, () => assert.equal(configText(bytes), "a: ü"));
}

const REFUSED: [string, string | Uint8Array, RegExp][] = [
  ["bytes that are not UTF-8", new Uint8Array([0x61, 0xFF, 0x61]), /not valid UTF-8 text/],
  [
    "UTF-16 without a byte order mark",
    utf16("a: b", false),
    /line 1 contains the control character U\+0000/,
  ],
  ["truncated UTF-16", utf16("\uFEFFab", false).slice(0, 5), /not valid UTF-16LE text/],
  ["a NUL", "a: 1\nb: \0\n", /line 2 contains the control character U\+0000/],
  ["an escape sequence", "a: \x1B[31m", /U\+001b/],
  ["more than the maximum size", "#".repeat(MAX_CONFIG_BYTES + 1), /larger than 4 MiB/],
  ["more bytes than the maximum size", "ü".repeat(MAX_CONFIG_BYTES / 2 + 1), /larger than 4 MiB/],
];
for (const [name, source, message] of REFUSED) {
  Deno.test(`configText() rejects ${name}`, () => {
    assert.throws(() => configText(source), message);
  });
}

Deno.test("configText() accepts a text of exactly the maximum size", () => {
  assert.equal(configText("#".repeat(MAX_CONFIG_BYTES)).length, MAX_CONFIG_BYTES);
});

const RESOURCE = `node: 10.8.0.21
metadata:
    namespace: config
    type: MachineConfigs.config.talos.dev
    id: v1alpha1
`;

Deno.test("configOfResource() returns the configuration with its comments on the same lines", () => {
  const config =
    "# mine\nversion: v1alpha1\nmachine:\n    type: join # worker\n    certSANs: [a]\n";
  const lines = "\n".repeat(6);
  const block = config.replace(/^(?=.)/gm, "    ");
  assert.equal(configOfResource(`${RESOURCE}spec:\n${block}`), lines + config);
  assert.equal(configOfResource(`${RESOURCE}spec: |\n${block}`), lines + config);
  const spec = { version: "v1alpha1", machine: { type: "join" } };
  const json = { metadata: { type: "MachineConfigs.config.talos.dev" }, node: "a", spec };
  const text = configOfResource(JSON.stringify(json, null, 4));
  assert.deepEqual(parse(text), spec);
});

Deno.test("configOfResource() changes no other text, and refuses the output of several nodes", () => {
  for (const text of ["", "machine: {}\n", "metadata: { type: a }\nspec: {}\n", "a: [", "a"]) {
    assert.equal(configOfResource(text), text);
  }
  const one = `---\n${RESOURCE}spec:\n    machine: {}\n`;
  assert.throws(() => configOfResource(one + one), /configurations of 2 nodes/);
});

Deno.test("parseYaml() limits the number of lines, unless own marks the text as written by encodeConfig()", () => {
  const text = `a: |\n${"\n".repeat(100_000)}`;
  assert.deepEqual(parseYaml(text).errors, [{
    path: [],
    message: "yaml: the file has more than 100000 lines",
  }]);
  assert.deepEqual(parseYaml(text, true).errors, []);
});
