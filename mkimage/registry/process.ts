/** The process of the local registry: `process.ts serve CONFIG`. server.ts starts it. */
import { statSync } from "node:fs";
import { join } from "node:path";
import { type Content, indexedImages, readBlock, registryResponse } from "$lib/release/mod.ts";

const { port, data, cert, key } = JSON.parse(await Deno.readTextFile(Deno.args[1]!));

function file(path: string): Content | undefined {
  const info = statSync(join(data, path), { throwIfNoEntry: false });
  return info && {
    size: info.size,
    read(at) {
      using opened = Deno.openSync(join(data, path));
      return readBlock(opened, at);
    },
  };
}

const log = ({ message }: Error) => Deno.stderr.writeSync(new TextEncoder().encode(`${message}\n`));
const tls = { cert: await Deno.readTextFile(cert), key: await Deno.readTextFile(key) };
Deno.serve({ hostname: "127.0.0.1", port, ...tls }, async (request) => {
  // Other processes add images at any time.
  const images = await Deno.readTextFile(join(data, "index.json")).then(indexedImages, () => []);
  return await registryResponse(request, { images: new Map(images), file }, log);
});
