import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { revokePermissions } from "./mod.ts";

const SCRIPT = `
import { revokePermissions } from "$lib/role/mod.ts";
await revokePermissions(Deno.permissions, ["run", "ffi", "sys", "env"]);
const tries = {
  run: () => new Deno.Command("true").outputSync(),
  ffi: () => Deno.dlopen("libc.so.6", {}),
  sys: () => Deno.hostname(),
  env: () => Deno.env.get("PATH"),
};
for (const [name, attempt] of Object.entries(tries)) {
  try {
    attempt();
    console.log(name, "went well");
  } catch (error) {
    console.log(name, error.name);
  }
}
for (const name of ["run", "ffi", "sys", "env"]) {
  console.log(name, (await Deno.permissions.request({ name })).state);
}
`;

Deno.test("revokePermissions() permanently revokes permissions, also of a process that started with all", async () => {
  const child = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", "--no-prompt", "--quiet", "--ext=ts", "-"],
    cwd: fileURLToPath(new URL("../../", import.meta.url)),
    stdin: "piped",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
  const stdin = child.stdin.getWriter();
  await stdin.write(new TextEncoder().encode(SCRIPT));
  await stdin.close();
  const { stdout, stderr } = await child.output();
  assert.equal(new TextDecoder().decode(stderr), "");
  assert.deepEqual(new TextDecoder().decode(stdout).trim().split("\n"), [
    "run NotCapable",
    "ffi NotCapable",
    "sys NotCapable",
    "env NotCapable",
    "run denied",
    "ffi denied",
    "sys denied",
    "env denied",
  ]);
});

Deno.test("revokePermissions() throws if a permission is still granted", async () => {
  const alwaysGranted = { revoke: () => Promise.resolve({ state: "granted" }) };
  await assert.rejects(
    revokePermissions(alwaysGranted, ["run"]),
    /Cannot revoke permission "run": it is still granted/,
  );
});
