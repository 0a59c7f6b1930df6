import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { downloadFault } from "./compiler.ts";
import { DENO_VERSION } from "./packages.ts";

const FILE = `/release/v${DENO_VERSION}/denort-x86_64-unknown-linux-gnu.zip`;

function serve(handler: Deno.ServeHandler): Deno.HttpServer<Deno.NetAddr> {
  return Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, handler);
}

Deno.test("downloadFault() accepts only a server that has the file", async () => {
  await using scratch = await tempDir();
  await using server = serve(({ url }) =>
    new Response("", { status: new URL(url).pathname === FILE ? 200 : 403 })
  );
  const url = `http://127.0.0.1:${server.addr.port}`;
  assert.equal(await downloadFault(scratch.path, url), undefined);
  const fault = await downloadFault(scratch.path, `${url}/other`);
  assert.match(fault ?? "", /responds with status 403; set DENORT_BIN/);
});

Deno.test("downloadFault() gives up on a silent server, and needs none after a download", async () => {
  await using scratch = await tempDir();
  using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const url = `http://127.0.0.1:${listener.addr.port}`;
  assert.match(await downloadFault(scratch.path, url) ?? "", /does not respond; set DENORT_BIN/);
  const path = join(scratch.path, "dl", FILE);
  await Deno.mkdir(dirname(path), { recursive: true });
  await Deno.writeTextFile(path, "");
  assert.equal(await downloadFault(scratch.path, url), undefined);
});
