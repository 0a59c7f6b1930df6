import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { tempDir } from "$lib/files/mod.ts";
import { podTokens } from "./pod_tokens.ts";

Deno.test("podTokens() names the key of each token, and skips other files", async () => {
  await using dir = await tempDir();
  const hash = Buffer.alloc(32, 0xfb);
  const header = JSON.stringify({ alg: "ES256", kid: hash.toString("base64url") });
  const tokens = {
    a: `${Buffer.from(header).toString("base64url")}.e30.x`,
    b: "text",
    c: undefined,
  };
  for (const [uid, token] of Object.entries(tokens)) {
    const volume = `${dir.path}/${uid}/volumes/kubernetes.io~projected/kube-api-access-x`;
    await Deno.mkdir(volume, { recursive: true });
    if (token) await Deno.writeTextFile(`${volume}/token`, token);
  }
  assert.deepEqual(await podTokens(dir.path), { [hash.toString("base64")]: "a" });
  assert.deepEqual(await podTokens(`${dir.path}/missing`), {});
});
