import assert from "node:assert/strict";
import { Talosconfig } from "./mod.ts";

const FILE = `# mine
context: home
contexts:
    home: # the rack
        target: 10.0.0.9
        endpoints:
            - 10.0.0.1
            - cp.example
        nodes: [10.0.0.2]
        ca: Y2E=
        crt: Y3J0
        key: a2V5
        cluster: kept # unknown here
    123:
        endpoints: []
`;

Deno.test("Talosconfig returns contexts with the legacy target as an endpoint", () => {
  const config = Talosconfig.parse(FILE);
  assert.equal(config.current, "home");
  assert.deepEqual(config.names, ["home", "123"]);
  assert.deepEqual(config.select(), {
    endpoints: ["10.0.0.1", "cp.example", "10.0.0.9"],
    nodes: ["10.0.0.2"],
    ca: "Y2E=",
    crt: "Y3J0",
    key: "a2V5",
  });
  assert.deepEqual(config.select("123"), { endpoints: [], nodes: [] });
});

for (const text of ["", "# nothing\n", "---\n", "contexts:\n", "context: ''\ncontexts: {}\n"]) {
  Deno.test(`Talosconfig returns no contexts for ${JSON.stringify(text)}`, () => {
    const config = Talosconfig.parse(text);
    assert.deepEqual([config.current, config.names], ["", []]);
  });
}

Deno.test("Talosconfig.select() names a missing context", () => {
  const config = Talosconfig.parse("context: gone\ncontexts: {}\n");
  assert.throws(() => config.select("x"), { message: 'the talosconfig has no context "x"' });
  assert.throws(() => config.select(), { message: 'the current context "gone" does not exist' });
  const none = (): unknown => Talosconfig.empty().select();
  assert.throws(none, { message: 'the current context "" does not exist' });
});

const BAD: [string, RegExp][] = [
  ["- a\n", /Cannot read talosconfig: the file is not a YAML mapping/],
  ["apiVersion: v1\ncontexts: []\ncurrent-context: a\n", /the file looks like a kubeconfig/],
  ["version: v1alpha1\nmachine: {}\n", /the file looks like a machine configuration/],
  ["certs: {}\n", /the file looks like another kind of YAML file/],
  ["contexts: [a]\n", /contexts is not a mapping/],
  ["contexts: {a: b}\n", /context "a" is not a mapping/],
  ["contexts: {a: {endpoints: x}}\n", /contexts\.a\.endpoints is not a list/],
  ["contexts: {a: {nodes: [[x]]}}\n", /an entry in contexts\.a\.nodes is not a string/],
  ["contexts: {a: {ca: {}}}\n", /contexts\.a\.ca is not a string/],
  ["context: [\n", /Cannot read talosconfig: line 2, column 1: /],
  ["context: a\ncontext: b\n", /duplicate key "context"/],
  ["contexts: {a: {}, a: {}}\n", /duplicate key "a"/],
  ["contexts: {a: {nodes: [x], nodes: []}}\n", /duplicate key "nodes"/],
  [`# ${"x".repeat(1 << 20)}`, /the file is larger than 1 MiB/],
];
for (const [text, message] of BAD) {
  Deno.test(`Talosconfig.parse() rejects ${JSON.stringify(text).slice(0, 40)}`, () => {
    assert.throws(() => Talosconfig.parse(text), (error: Error) => {
      assert.ok(error instanceof SyntaxError);
      assert.match(error.message, message);
      return true;
    });
  });
}

Deno.test("Talosconfig resolves aliases", () => {
  const text = "contexts:\n  a: &a\n    endpoints: [&e x]\n    nodes: [*e]\n  b: *a\n";
  const config = Talosconfig.parse(text);
  assert.deepEqual(config.select("b"), { endpoints: ["x"], nodes: ["x"] });
});
