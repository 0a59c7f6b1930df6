/** Runs h2spec, the public conformance suite for HTTP/2, against apid. */
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { testUnless } from "$ffi/testing/skip.ts";
import { selfSignedServer } from "$lib/pki/mod.ts";
import { startMaintenance } from "../../cmd/apid/server.ts";
import { missingGo, runIn } from "./programs.ts";

const SOURCE = fileURLToPath(new URL("h2spec", import.meta.url));
const PACKAGE = "github.com/summerwind/h2spec/cmd/h2spec";

const missing = await missingGo();

testUnless(missing, "startMaintenance() passes all cases of h2spec", async () => {
  const directory = await Deno.makeTempDir();
  const program = `${directory}/h2spec`;
  const built = await runIn(SOURCE, "go", ["build", "-o", program, PACKAGE]);
  assert.equal(built.code, 0, built.text);
  const { crt, key } = await selfSignedServer({ now: new Date(), lifetimeMs: 3_600_000 });
  // Maintenance mode needs no client certificate, which h2spec does not support.
  const api = await startMaintenance({
    host: "127.0.0.1",
    port: 0,
    backends: { machined: directory, networkd: directory, timed: directory },
    identity: { ca: crt, cert: crt, key },
    log: () => {},
  });
  const address = ["-h", "127.0.0.1", "-p", String(api.port)];
  const { code, text } = await runIn(SOURCE, program, [...address, "-t", "-k", "-o", "10"]);
  await api.close();
  await Deno.remove(directory, { recursive: true });
  assert.equal(code, 0, text.slice(text.indexOf("Failures")));
  assert.match(text, /1\d\d tests, 1\d\d passed/);
});
