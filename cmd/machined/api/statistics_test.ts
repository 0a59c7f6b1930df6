import assert from "node:assert/strict";
import { installerCommand, type Layout, type Role, roleCommand } from "$lib/role/mod.ts";
import { processesApi } from "./statistics.ts";

/** Returns the name and the arguments that the API reports for a process. */
async function shown(words: readonly string[]): Promise<string[]> {
  const { processes } = processesApi({
    listProc: () => Promise.resolve(["7"]),
    readProc: (path) =>
      Promise.resolve(
        path.endsWith("/stat") ? `7 (deno) R 1 ${"0 ".repeat(48)}` : `${words.join("\0")}\0`,
      ),
    readProcLink: () => Promise.resolve(words[0]!),
  });
  const { messages } = await (processes as () => Promise<{
    messages: { processes: { command: string; args: string }[] }[];
  }>)();
  const { command, args } = messages[0]!.processes[0]!;
  return [command, args];
}

function daemon(role: Role, rest: readonly string[], layout: Layout): string[] {
  const { path, args } = roleCommand(role, rest, layout);
  return [path, ...args];
}

Deno.test("processesApi() shows our programs by their names", async () => {
  for (const layout of ["portable", "compiled"] as const) {
    assert.deepEqual(await shown(daemon("apid", [], layout)), ["apid", "apid"]);
    const machined = await shown(daemon("machined", ["a=b"], layout));
    assert.deepEqual(machined, ["machined", "machined a=b"]);
    const { path, args } = installerCommand(["install", "--wipe"], layout);
    const installer = await shown([path, ...args]);
    assert.deepEqual(installer, ["installer", "installer install --wipe"]);
  }
});

Deno.test("processesApi() shows the whole command line of another Deno", async () => {
  for (const line of ["/usr/bin/deno run -A shop.ts apid", "/usr/bin/deno"]) {
    assert.deepEqual(await shown(line.split(" ")), ["deno", line]);
  }
});
