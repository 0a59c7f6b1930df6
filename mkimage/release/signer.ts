/**
 * Signs for a build that must not read the private key: `signer.ts SOCKET < KEY`. The build gets
 * the socket as its `--key`. This file imports only the runtime, so no dependency sees the key.
 *
 * A client sends bytes and closes its side. The answer is their Ed25519 signature, or the public
 * key in PEM for no bytes.
 *
 * @module
 */
import { createHash, createPrivateKey, createPublicKey, sign } from "node:crypto";

const [path = ""] = Deno.args;
const key = createPrivateKey(await new Response(Deno.stdin.readable).text());
const publicKey = createPublicKey(key).export({ type: "spki", format: "pem" }).toString();
const encoder = new TextEncoder();

Deno.umask(0o077);
for await (const connection of Deno.listen({ transport: "unix", path })) {
  using client = connection;
  const chunks: Uint8Array<ArrayBuffer>[] = [];
  const buffer = new Uint8Array(65_536);
  for (let size; (size = await client.read(buffer)) !== null;) chunks.push(buffer.slice(0, size));
  const bytes = await new Blob(chunks).bytes();
  if (bytes.length > 0) {
    const hash = createHash("sha256").update(bytes).digest("hex");
    await Deno.stdout.write(encoder.encode(`signing ${bytes.length} bytes, SHA-256 ${hash}\n`));
  }
  await client.write(bytes.length > 0 ? sign(null, bytes, key) : encoder.encode(publicKey));
}
