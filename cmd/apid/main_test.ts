// @isolated Its HTTP/2 sessions can crash the process.
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { fromBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { tempDir } from "$lib/files/mod.ts";
import { frameOf, serveUnix } from "$lib/grpc/mod.ts";
import { RawClient, TestPki, until } from "$lib/grpc/testing.ts";
import { selfSignedServer } from "$lib/pki/mod.ts";
import { MachineService, VersionResponseSchema } from "$proto/machine/machine_pb.ts";
import { portOf, spawnApid, spawnMachineService } from "./testing/programs.ts";

const ROOT = fileURLToPath(new URL("../../", import.meta.url));
const EMPTY = frameOf(new Uint8Array(0));
const VERSION = "/machine.MachineService/Version";
const EVENTS = "/machine.MachineService/Events";

async function tag(raw: RawClient): Promise<string | undefined> {
  const { messages, status } = await raw.call(VERSION, EMPTY);
  if (status?.code !== 0) return undefined;
  return fromBinary(VersionResponseSchema, messages[0]!).messages[0]?.version?.tag;
}

Deno.test("apid runs as a process, renews its certificate and handles a killed backend", async (t) => {
  await using folder = await tempDir();
  const pki = await TestPki.create();
  await using apid = await spawnApid(folder.path, await pki.server());
  const to = { host: "127.0.0.1", port: portOf(apid), identity: await pki.client() };
  await using raw = await RawClient.connect(to);

  await t.step("a call to a missing backend returns Unavailable with its name", async () => {
    const { status } = await raw.call(VERSION, EMPTY);
    assert.equal(status?.code, Code.Unavailable);
    assert.match(status.message, /machined/);
  });

  await using first = await spawnMachineService(folder.path);
  await t.step("a call reaches the machine service", async () => {
    assert.equal(await tag(raw), String(first.pid));
  });

  await t.step("a stream survives renewals, and invalid input on stdin has no effect", async () => {
    const stream = raw.open(EVENTS);
    let bytes = 0;
    stream.on("data", (chunk: Uint8Array) => bytes += chunk.length);
    stream.end(EMPTY);
    await until("streaming", () => bytes > 0);
    for (let renewal = 1; renewal <= 3; renewal++) {
      await apid.line({ mode: "node", identity: await pki.server() });
      await until("renewed", () => apid.log.split("identity renewed").length > renewal);
      await using other = await RawClient.connect(to);
      assert.equal(await tag(other), String(first.pid));
      const before = bytes;
      await until("still streaming", () => bytes > before);
    }
    await apid.line("damaged");
    await until("refused", () => apid.log.includes("Cannot read settings"));
    const { ca, key } = await pki.server();
    await apid.line({ mode: "node", identity: { ca, cert: "damaged", key } });
    await until("refused", () => apid.log.includes("cannot renew the identity"));
    assert.equal(await tag(raw), String(first.pid));
    stream.close(8);
    assert.doesNotMatch(apid.log, /PRIVATE KEY/);
  });

  await t.step("calls to a killed backend end, and new ones work after its restart", async () => {
    const stream = raw.open(EVENTS);
    let code: unknown;
    stream.on("trailers", (trailers) => code = trailers["grpc-status"]);
    stream.resume();
    stream.end(EMPTY);
    await new Promise((resolve) => stream.once("response", resolve));
    await first.kill("SIGKILL");
    await until("ended", () => code === String(Code.Unavailable));
    const { status } = await raw.call(VERSION, EMPTY);
    assert.equal(status?.code, Code.Unavailable);
    await using second = await spawnMachineService(folder.path);
    assert.equal(await tag(raw), String(second.pid));
  });

  await t.step("apid exits when stdin is closed", async () => {
    assert.equal(await apid.stop(), 0);
  });
});

Deno.test("apid in maintenance mode uses the maintenance socket for clients without a certificate", async () => {
  await using folder = await tempDir();
  const called: string[] = [];
  const servers = await Promise.all(
    ["machined", "maintenance"].map((name) =>
      serveUnix(`${folder.path}/${name}.sock`, (router) =>
        router.service(MachineService, {
          generateConfiguration() {
            called.push(name);
            return {};
          },
        }))
    ),
  );
  const { crt, key } = await selfSignedServer({ now: new Date(), lifetimeMs: 3_600_000 });
  const identity = { ca: crt, cert: crt, key };
  await using apid = await spawnApid(folder.path, identity, { mode: "maintenance" });
  const to = { host: "127.0.0.1", port: portOf(apid), identity: {} };
  await using raw = await RawClient.connect(to);
  const { status } = await raw.call("/machine.MachineService/GenerateConfiguration", EMPTY);
  assert.equal(status?.code, 0, status?.message);
  assert.deepEqual(called, ["maintenance"]);
  for (const server of servers) await server.close();
});

Deno.test("main() drops the permissions to run programs, load libraries, and read the system and the environment", async () => {
  await using folder = await tempDir();
  const script = `
    import { main } from "${ROOT}cmd/apid/main.ts";
    await main(["--socket", "${folder.path}/a.sock", "--router-socket", "${folder.path}/r.sock"]);
    for (const name of ["run", "ffi", "sys", "env"]) {
      console.log(name, (await Deno.permissions.request({ name })).state);
    }
  `;
  await Deno.writeTextFile(`${folder.path}/rights.ts`, script);
  const config = ["--config", `${ROOT}deno.json`];
  const { stdout } = await new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", "--no-prompt", "--quiet", ...config, `${folder.path}/rights.ts`],
    stdin: "null",
  }).output();
  const want = ["run denied", "ffi denied", "sys denied", "env denied"];
  assert.deepEqual(new TextDecoder().decode(stdout).trim().split("\n"), want);
});
