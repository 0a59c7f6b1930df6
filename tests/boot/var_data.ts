/** A file on /var that only the first boot writes, to check that later steps keep the data. */
import assert from "node:assert/strict";
import { applyPatch } from "$lib/config/mod.ts";
import type { Talosctl } from "./talosctl.ts";

const PATH = "/var/lib/kept/data";
/** The content of the file. */
export const VAR_DATA = `data ${crypto.randomUUID()}`;

/** Returns a configuration with which each boot writes the file. */
export function withVarData(yaml: string): string {
  const value = [{ path: PATH, op: "create", permissions: 0o644, content: VAR_DATA }];
  return applyPatch(yaml, [{ op: "add", path: "/machine/files", value }]);
}

/** Removes the file from the configuration of the next boot. */
export async function stopWritingVarData(user: Talosctl): Promise<void> {
  const patch = JSON.stringify([{ op: "remove", path: "/machine/files" }]);
  await user.print(["patch", "mc", "--on-reboot", "--skip-trial", "-p", patch]);
}

/** Checks that the node has the file, and has not written it again from its configuration. */
export async function assertVarDataKept(user: Talosctl): Promise<void> {
  assert.ok(!(await user.print(["read", "/system/state/config.yaml"])).includes(PATH));
  assert.equal(await user.print(["read", PATH]), VAR_DATA);
}

/** Checks that the file is gone. */
export async function assertVarDataErased(user: Talosctl): Promise<void> {
  assert.doesNotMatch(await user.print(["list", "/var/lib"]), /\bkept\b/);
}
