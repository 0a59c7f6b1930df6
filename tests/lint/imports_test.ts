import assert from "node:assert/strict";
import plugin, { importCycle, importFault, importsIn } from "./imports.ts";

const FINE: readonly [string, string][] = [
  ["cmd/apid/main.ts", "$lib/grpc/mod.ts"],
  ["cmd/apid/main.ts", "$ffi/mount.ts"],
  ["cmd/apid/main.ts", "./nodes.ts"],
  ["cmd/node/main.ts", "../apid/main.ts"],
  ["lib/service/mod.ts", "$lib/cosi/mod.ts"],
  ["lib/pki/mod.ts", "./ca.ts"],
  ["lib/grpc/server.ts", "node:http2"],
  ["mkimage/main.ts", "$lib/image/mod.ts"],
  ["cmd/machined/api/logs.ts", "../containers/inventory.ts"],
  ["cmd/machined/disk/state.ts", "../identity/names.ts"],
  ["cmd/machined/sequences/boot.ts", "../machine.ts"],
  ["cmd/machined/services.ts", "./api/logs.ts"],
  ["cmd/machined/config/load_test.ts", "../identity/names.ts"],
  ["cmd/talosctl/sync/run.ts", "../rollout/state.ts"],
  ["cmd/talosctl/sync/run.ts", "../backup/hooks.ts"],
  ["cmd/talosctl/program.ts", "./commands/why.ts"],
  ["cmd/talosctl/commands/status.ts", "./why.ts"],
  ["cmd/talosctl/cluster/flags_test.ts", "../commands/cluster.ts"],
  ["tests/boot/node_test.ts", "../../cmd/talosctl/main.ts"],
];
for (const [file, source] of FINE) {
  Deno.test(`importFault() allows ${file} to import ${source}`, () => {
    assert.equal(importFault(file, source), undefined);
  });
}

const FAULTY: readonly [string, string][] = [
  ["ffi/mount.ts", "$lib/pki/mod.ts"],
  ["lib/pki/key.ts", "$ffi/mount.ts"],
  ["lib/pki/key.ts", "../config/mod.ts"],
  ["lib/cosi/engine.ts", "$lib/service/mod.ts"],
  ["cmd/apid/main.ts", "../trustd/main.ts"],
  ["cmd/apid/main.ts", "../../lib/grpc/mod.ts"],
  ["cmd/apid/main.ts", "$lib/cosi/_reconcile.ts"],
  ["mkimage/main.ts", "$ffi/mount.ts"],
  ["cmd/machined/containers/inventory.ts", "../api/logs.ts"],
  ["cmd/machined/config/load.ts", "../identity/names.ts"],
  ["cmd/machined/disk/state.ts", "../machine.ts"],
  ["cmd/machined/sequences/boot.ts", "../services.ts"],
  ["cmd/talosctl/rollout/state.ts", "../sync/plan.ts"],
  ["cmd/talosctl/folder/mod.ts", "../cluster/state.ts"],
  ["cmd/talosctl/client/client.ts", "../session.ts"],
  ["cmd/talosctl/sync/actions.ts", "../commands/health.ts"],
  ["cmd/talosctl/main.ts", "./commands/health.ts"],
  ["cmd/talosctl/commands/docs.ts", "../program.ts"],
];
for (const [file, source] of FAULTY) {
  Deno.test(`importFault() forbids ${file} to import ${source}`, () => {
    assert.match(importFault(file, source) ?? "", /^Cannot import/);
  });
}

Deno.test("importFault() rejects a folder of machined that is not in MACHINED_ORDER", () => {
  const fault = importFault("cmd/machined/new/a.ts", "../config/load.ts") ?? "";
  assert.match(fault, /add it to MACHINED_ORDER/);
});

Deno.test("importFault() rejects a folder of talosctl that is not in TALOSCTL_ORDER", () => {
  const fault = importFault("cmd/talosctl/new/a.ts", "../session.ts") ?? "";
  assert.match(fault, /add it to TALOSCTL_ORDER/);
});

Deno.test("the lint rule imports checks the dynamic imports of talosctl", () => {
  const source = 'await import("../commands/why.ts");';
  const [found] = Deno.lint.runPlugin(plugin, "cmd/talosctl/sync/new.ts", source);
  assert.match(found?.message ?? "", /only program\.ts imports commands/);
});

Deno.test("importsIn() includes the dynamic imports of talosctl, so that they hide no cycle", () => {
  const text = 'import { a } from "./a.ts";\nconst { b } = await import("./b.ts");';
  const found = importsIn("cmd/talosctl/new.ts", text);
  assert.deepEqual(found, ["cmd/talosctl/a.ts", "cmd/talosctl/b.ts"]);
});

Deno.test("importCycle() returns the shortest cycle of a file, or undefined outside of cycles", () => {
  const imports: Record<string, string[]> = { a: ["b"], b: ["c", "d"], c: ["d"], d: ["b"] };
  const importsOf = (file: string) => imports[file] ?? [];
  assert.deepEqual(importCycle("b", importsOf), ["b", "d", "b"]);
  assert.deepEqual(importCycle("c", importsOf), ["c", "d", "b", "c"]);
  assert.equal(importCycle("a", importsOf), undefined);
});

Deno.test("the lint rule paths reports URL.pathname of import.meta.url and accepts fileURLToPath()", () => {
  const messagesFor = (source: string) =>
    Deno.lint.runPlugin(plugin, "main.ts", source).map(({ message }) => message);
  const url = 'new URL("../", import.meta.url)';
  assert.match(messagesFor(`const root = ${url}.pathname;`)[0] ?? "", /%20 instead of spaces/);
  assert.deepEqual(messagesFor(`const root = fileURLToPath(${url});`), []);
});
