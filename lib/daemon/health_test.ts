import assert from "node:assert/strict";
import { createServer } from "node:net";
import { tempDir } from "$lib/files/mod.ts";
import { healthLineSocket, HealthState, readHealthLine, serveHealthLine } from "./mod.ts";

const timeoutSignal = () => AbortSignal.timeout(60_000);

async function withDirectory(run: (path: string) => Promise<void>): Promise<void> {
  await using directory = await tempDir();
  await run(`${directory.path}/health.sock`);
}

Deno.test("readHealthLine() returns the current state", async () => {
  await withDirectory(async (path) => {
    const state = new HealthState();
    const server = await serveHealthLine(path, state);
    assert.deepEqual(await readHealthLine(path, timeoutSignal()), {
      ready: false,
      serving: true,
      problems: [],
    });
    state.ready = true;
    state.problems = [{ code: "dhcp.noAnswer", subject: "eth0", detail: "no lease" }];
    assert.deepEqual(await readHealthLine(path, timeoutSignal()), { ...state });
    assert.equal((await Deno.stat(path)).mode! & 0o777, 0o600);
    await server.close();
  });
});

Deno.test("readHealthLine() fails without a server, and without a response in time", async () => {
  await withDirectory(async (path) => {
    await assert.rejects(readHealthLine(path, timeoutSignal()), /ENOENT/);
    const silent = createServer(() => {});
    await new Promise<void>((resolve) => silent.listen(path, resolve));
    await assert.rejects(
      readHealthLine(path, AbortSignal.timeout(50)),
      /timed out waiting for a response/,
    );
    silent.close();
  });
});

for (const line of ["", "null\n", "{}\n", '{"ready":1,"serving":true}\n', "x".repeat(5_000)]) {
  Deno.test(`readHealthLine() rejects ${JSON.stringify(line.slice(0, 30))}`, async () => {
    await withDirectory(async (path) => {
      const server = createServer((socket) => socket.end(line));
      await new Promise<void>((resolve) => server.listen(path, resolve));
      await assert.rejects(readHealthLine(path, timeoutSignal()));
      server.close();
    });
  });
}

Deno.test("healthLineSocket() returns a path next to the socket of the component", () => {
  assert.equal(healthLineSocket("/system/run/timed/timed.sock"), "/system/run/timed/health.sock");
});
