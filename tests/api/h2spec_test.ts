/** Runs h2spec, the public conformance suite for HTTP/2, against apid. */
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { testUnless } from "$ffi/testing/skip.ts";
import { selfSignedServer } from "$lib/pki/mod.ts";
import { startMaintenance } from "../../cmd/apid/server.ts";

const SOURCE = fileURLToPath(new URL("h2spec", import.meta.url));
const PACKAGE = "github.com/summerwind/h2spec/cmd/h2spec";

async function run(program: string, args: string[]): Promise<{ code: number; text: string }> {
  const options = { args, cwd: SOURCE, stdin: "null" } as const;
  const { code, stdout, stderr } = await new Deno.Command(program, options).output();
  const decoder = new TextDecoder();
  return { code, text: decoder.decode(stdout) + decoder.decode(stderr) };
}

async function hasGo(): Promise<boolean> {
  try {
    return (await run("go", ["version"])).code === 0;
  } catch {
    return false;
  }
}

const missing = await hasGo() ? undefined : "needs go";

testUnless(missing, "startMaintenance() passes all cases of h2spec", async () => {
  const directory = await Deno.makeTempDir();
  const program = `${directory}/h2spec`;
  const built = await run("go", ["build", "-o", program, PACKAGE]);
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
  const { code, text } = await run(program, [...address, "-t", "-k", "-o", "10"]);
  await api.close();
  await Deno.remove(directory, { recursive: true });
  assert.equal(code, 0, text.slice(text.indexOf("Failures")));
  assert.match(text, /1\d\d tests, 1\d\d passed/);
});
