import assert from "node:assert/strict";
import { join } from "node:path";
import { textLines } from "$lib/service/mod.ts";
import { editorCommand } from "./host.ts";

const PROGRAM = `
import { denoHost } from ${JSON.stringify(import.meta.resolve("./host.ts"))};
const host = denoHost({}, { out() {}, err() {} });
for (let i = 0; i < 2; i++) console.log(await host.stdinLine());
`;

Deno.test("Host.stdinLine() reads one line per call", async () => {
  const module = `data:text/typescript,${encodeURIComponent(PROGRAM)}`;
  const config = join(import.meta.dirname!, "../../deno.json");
  const args = ["run", "-A", "--no-check", "--config", config, module];
  const options = { args, stdin: "piped", stdout: "piped" } as const;
  await using child = new Deno.Command(Deno.execPath(), options).spawn();
  const writer = child.stdin.getWriter();
  const printed = textLines(child.stdout);
  for (const answer of ["maybe", "yes"]) {
    await writer.write(new TextEncoder().encode(`${answer}\n`));
    assert.equal((await printed.next()).value, answer);
  }
  await writer.close();
});

Deno.test("editorCommand() quotes the path for /bin/sh on Linux and for cmd on Windows", () => {
  const args = ["-c", 'code --wait "$@"', "code --wait", "/tmp/a b"];
  assert.deepEqual(editorCommand("linux", "code --wait", "/tmp/a b"), ["/bin/sh", { args }]);
  assert.deepEqual(editorCommand("windows", "notepad", "C:\\a b\\c.yaml"), ["cmd", {
    args: ["/d", "/s", "/c", '"notepad "C:\\a b\\c.yaml""'],
    windowsRawArguments: true,
  }]);
});
