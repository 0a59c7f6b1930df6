import assert from "node:assert/strict";
import { installerCommand, roleCommand, ROLES } from "./mod.ts";

Deno.test("every compiled command takes its code cache from its own directory in the image", () => {
  const commands = ROLES.map((role) => roleCommand(role, [], "compiled"));
  const directories = [...commands, installerCommand([], "compiled")].map(({ env }) =>
    env["TMPDIR"]
  );
  for (const directory of directories) {
    assert.match(directory ?? "", /^\/usr\/lib\/node\/cache\/\w+$/);
  }
  assert.equal(new Set(directories).size, directories.length);
});
