/** A file on /var that only the first boot writes, to check that later steps keep the data. */
import assert from "node:assert/strict";
import { applyPatch } from "$lib/config/mod.ts";
import type { Talosctl } from "./talosctl.ts";

/**
 * A node removes a file on /var together with its entry. The copy that it has mounted over a file
 * of the image stays after a reboot.
 */
const PATH = "/etc/protocols";
const COPY = `/var${PATH}`;
/** The last line of the file. */
export const VAR_DATA = `# data ${crypto.randomUUID()}`;

/** Returns a configuration with which each boot writes the file. */
export function withVarData(yaml: string): string {
  const value = [{ path: PATH, op: "append", permissions: 0o644, content: VAR_DATA }];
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
  assert.equal((await user.print(["read", COPY])).split("\n").at(-1), VAR_DATA);
}

/** Checks that the file is gone. */
export async function assertVarDataErased(user: Talosctl): Promise<void> {
  await assert.rejects(user.print(["read", COPY]), /no such file/i);
}
