import assert from "node:assert/strict";
import { identityFiles } from "./rootfs.ts";

Deno.test("identityFiles() depend only on the UUID, and have a valid NVMe name", async () => {
  const [files, other] = [await identityFiles("a"), await identityFiles("b")];
  assert.deepEqual(await identityFiles("a"), files);
  for (const [name, text] of Object.entries(files)) {
    assert.notEqual(text, other[name]);
  }
  assert.match(files["nvme/hostnqn"]!, /^nqn\..*:uuid:\w{8}(-\w{4}){3}-\w{12}\n$/);
});
