import assert from "node:assert/strict";
import { join } from "node:path";
import { eventually } from "$lib/clock/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { makeKeys, publicKeyOf, signWith } from "../keys.ts";
import { releaseKey } from "./checks.ts";

Deno.test("the socket of the signer takes the place of a private key", async () => {
  await using scratch = await tempDir();
  const { privateKey, publicKey } = await makeKeys(join(scratch.path, "keys"));
  const socket = join(scratch.path, "socket");
  await using signer = new Deno.Command(Deno.execPath(), {
    args: [
      ...["run", "--no-config", "--no-remote", "--no-npm", "-A"],
      ...[join(import.meta.dirname!, "signer.ts"), socket],
    ],
    stdin: "piped",
    stdout: "null",
  }).spawn();
  await (await Deno.open(privateKey)).readable.pipeTo(signer.stdin);
  // The file exists after bind(2), but refuses connections until listen(2).
  await eventually(() => publicKeyOf(socket));
  assert.equal(await releaseKey(socket, join(scratch.path, "development")), socket);
  await assert.rejects(releaseKey(socket, join(scratch.path, "keys")), /development key/);
  assert.equal(await publicKeyOf(socket), await Deno.readTextFile(publicKey));
  const bytes = new Uint8Array(1 << 20).fill(7);
  assert.deepEqual(await signWith(socket, bytes), await signWith(privateKey, bytes));
});
