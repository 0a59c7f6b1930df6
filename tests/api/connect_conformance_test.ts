/** Runs Connect's conformance suite against our HTTP/2, gRPC and Connect code. */
// @size long
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { testUnless } from "$ffi/testing/skip.ts";
import { tempDir } from "$lib/files/mod.ts";
import { BUF, missingGo, runIn } from "./programs.ts";

const SOURCE = fileURLToPath(new URL("connect_conformance", import.meta.url));
const MODULE = "connectrpc.com/conformance";

async function output(program: string, args: string[]): Promise<string> {
  const { code, text } = await runIn(SOURCE, program, args);
  assert.equal(code, 0, text);
  return text;
}

testUnless(
  await missingGo(),
  "our gRPC and Connect servers pass the conformance suite",
  async () => {
    await using folder = await tempDir();
    const runner = `${folder.path}/runner`;
    const schemas = `${folder.path}/schemas.binpb`;
    await output("go", ["build", "-o", runner, `${MODULE}/cmd/connectconformance`]);
    const module = await output("go", ["list", "-m", "-f", "{{.Dir}}", MODULE]);
    await output(Deno.execPath(), [...BUF, "build", `${module.trim()}/proto`, "-o", schemas]);
    const report = await output(runner, [
      ...["--mode", "server", "--conf", "config.yaml", "--max-servers", "1", "--parallel", "8"],
      ...["--", Deno.execPath(), "run", "-A", "--quiet", "server.ts", schemas, folder.path],
    ]);
    // deno-lint-ignore no-console
    console.log(report);
    assert.match(report, /^[1-9]\d{2,} passed, 0 failed$/m);
  },
);
