/**
 * Tests talosctl as a process: exit codes, closed pipes, interrupts and binary data on stdout.
 *
 * @module
 */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { unpackTar } from "modern-tar";
import type { HandlerContext } from "@connectrpc/connect";
import { testUnless } from "$ffi/testing/skip.ts";
import type { DmesgRequest } from "$proto/machine/machine_pb.ts";
import {
  DEAD_NODE,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { testRoutes } from "../../cmd/talosctl/testing/machine.ts";
import { DENO_DIR } from "../support/deno_cache.ts";
import { Home, TALOSCTL } from "./spec.ts";

async function* endless(
  _request: DmesgRequest,
  { signal }: HandlerContext,
): AsyncGenerator<{ bytes: Uint8Array<ArrayBuffer> }> {
  while (!signal.aborted) {
    yield { bytes: new TextEncoder().encode("line\n") };
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

/**
 * Starts a node with this kernel log, by default an endless one, and creates a talosconfig for it.
 */
async function setUp(dmesg = endless): Promise<{ home: Home; stop: () => Promise<void> }> {
  const pki = await testPki();
  const node = await TestNode.start(pki, (router) => testRoutes(router, { dmesg }));
  const home = await Home.make();
  await Deno.writeTextFile(home.at("c"), testTalosconfig(pki, { endpoints: [node.endpoint] }));
  return {
    home,
    stop: async () => {
      await node[Symbol.asyncDispose]();
      await home[Symbol.asyncDispose]();
    },
  };
}

/** Reads at least `count` lines. */
async function lines(stream: ReadableStream<Uint8Array>, count: number): Promise<void> {
  const reader = stream.getReader();
  for (let seen = 0; seen < count;) {
    const { value, done } = await reader.read();
    assert.ok(!done, "the stream ended early");
    seen += value.filter((byte) => byte === 10).length;
  }
  reader.releaseLock();
}

Deno.test("talosctl exits with code 130 and no message on SIGINT while it follows a log", async () => {
  const { home, stop } = await setUp();
  const child = home.spawn(["--talosconfig", "c", "dmesg", "-f"]);
  await lines(child.stdout, 3);
  const stderr = new Response(child.stderr).text();
  child.kill("SIGINT");
  // Read everything, because a closed pipe would also end the process.
  await child.stdout.pipeTo(new WritableStream());
  assert.equal((await child.status).code, 130);
  assert.equal(await stderr, "");
  await stop();
});

Deno.test("talosctl exits with code 130 and no message on SIGINT while it is connecting", async () => {
  const { home, stop } = await setUp();
  // Accepts connections but never responds.
  using silent = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const endpoint = `127.0.0.1:${silent.addr.port}`;
  const child = home.spawn(["--talosconfig", "c", "-e", endpoint, "services"]);
  using _connection = await silent.accept();
  const stderr = new Response(child.stderr).text();
  child.kill("SIGINT");
  await child.stdout.cancel();
  assert.equal((await child.status).code, 130);
  assert.equal(await stderr, "");
  await stop();
});

Deno.test("talosctl exits without a message when the pipe of its output is closed", async () => {
  const { home, stop } = await setUp();
  const child = home.spawn(["--talosconfig", "c", "dmesg", "-f"]);
  await lines(child.stdout, 2);
  await child.stdout.cancel();
  const stderr = await new Response(child.stderr).text();
  assert.equal((await child.status).code, 141);
  assert.equal(stderr, "");
  await stop();
});

Deno.test("talosctl exits with code 1 and an empty stdout on an error", async () => {
  const { home, stop } = await setUp();
  const { code, stdout, stderr } = await home.spawn([
    "-e",
    "127.0.0.1:1",
    "--talosconfig",
    "c",
    "ls",
  ])
    .output();
  assert.equal(code, 1);
  assert.equal(stdout.length, 0);
  assert.equal(new TextDecoder().decode(stderr), "Cannot reach 127.0.0.1:1: connection refused\n");
  await stop();
});

Deno.test("talosctl validate reads the configuration from stdin if the file is -", async () => {
  await using home = await Home.make();
  await home.run(["gen", "config", "demo", "https://10.0.0.1:6443"]);
  const child = home.spawn(["validate", "-m", "metal", "-c", "-"], { stdin: "piped" });
  await new Blob([await Deno.readFile(home.at("init.yaml"))]).stream().pipeTo(child.stdin);
  const { stdout, stderr } = await child.output();
  assert.equal(new TextDecoder().decode(stderr), "");
  assert.equal(new TextDecoder().decode(stdout), "- is valid for metal mode\n");
});

const missing = Deno.build.os === "linux" ? undefined : "needs Linux";

testUnless(
  missing,
  "talosctl validate reads the configuration from stdin if that is a socket",
  async () => {
    await using home = await Home.make();
    await home.run(["gen", "config", "demo", "https://10.0.0.1:6443"]);
    using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
    const args = ["validate", "-m", "metal", "-c", "-"];
    const command = [...TALOSCTL, ...args].join(" ");
    const child = new Deno.Command("bash", {
      args: ["-c", `exec ${command} < /dev/tcp/127.0.0.1/${listener.addr.port}`],
      env: { DENO_DIR, HOME: home.path, TALOSCONFIG: "" },
      stdout: "piped",
      stderr: "piped",
    }).spawn();
    const connection = await listener.accept();
    const config = await Deno.readFile(home.at("init.yaml"));
    for (let at = 0; at < config.length;) at += await connection.write(config.subarray(at));
    connection.close();
    const { stdout, stderr } = await child.output();
    assert.equal(new TextDecoder().decode(stderr), "");
    assert.equal(new TextDecoder().decode(stdout), "- is valid for metal mode\n");
  },
);

Deno.test("talosctl copy writes the unchanged archive to stdout or unpacks it", async () => {
  const { home, stop } = await setUp();
  const { code, stdout } = await home.spawn(["--talosconfig", "c", "copy", "/etc", "-"]).output();
  assert.equal(code, 0);
  const tar = new Blob([stdout]).stream().pipeThrough(new DecompressionStream("gzip"));
  const [entry, ...rest] = await unpackTar(await new Response(tar).arrayBuffer());
  assert.deepEqual(rest, []);
  assert.equal(entry?.header.name, "os-release");
  assert.equal(Buffer.from(entry?.data ?? []).toString(), "ID=talos\n");
  const unpacked = await home.run(["--talosconfig", "c", "copy", "/etc", "out"]);
  assert.deepEqual(unpacked, { code: 0, stdout: "", stderr: "" });
  assert.equal(await Deno.readTextFile(home.at("out", "os-release")), "ID=talos\n");
  const failed = await home.run(["--talosconfig", "c", "-n", DEAD_NODE, "copy", "/etc", "out"]);
  assert.match(failed.stderr, /10\.0\.0\.9: .*no route to host/);
  await stop();
});

testUnless(
  missing,
  "talosctl replaces control characters from a node in a terminal, but not in a pipe",
  async () => {
    const { home, stop } = await setUp(async function* () {
      yield { bytes: new TextEncoder().encode("a\x1b[2Jb\n") };
    });
    const args = ["--talosconfig", "c", "dmesg"];
    const command = [...TALOSCTL, ...args].join(" ");
    // script(1) runs the command in a pseudo-terminal.
    const { stdout } = await new Deno.Command("script", {
      args: ["-qec", command, "/dev/null"],
      env: { DENO_DIR, HOME: home.path, TALOSCONFIG: "" },
      stdin: "null",
    }).output();
    assert.equal(new TextDecoder().decode(stdout), "127.0.0.1: a�[2Jb\r\n");
    const piped = await home.spawn(args).output();
    assert.equal(new TextDecoder().decode(piped.stdout), "127.0.0.1: a\x1b[2Jb\n");
    await stop();
  },
);

Deno.test("talosctl processes --watch ends when the user presses q, even if the node does not respond", async () => {
  const pki = await testPki();
  await using home = await Home.make();
  await using node = await TestNode.start(
    pki,
    (router) => testRoutes(router, { processes: () => new Promise(() => {}) }),
  );
  await Deno.writeTextFile(home.at("c"), testTalosconfig(pki, { endpoints: [node.endpoint] }));
  const screen = () => ({
    draw: () => {},
    paint: () => {},
    size: () => ({ columns: 80, rows: 24 }),
    key: () => Promise.resolve("q"),
    [Symbol.asyncDispose]: () => Promise.resolve(),
  });
  const run = await home.run(["processes", "--watch"], { TALOSCONFIG: home.at("c") }, { screen });
  assert.deepEqual(run, { code: 0, stdout: "", stderr: "" });
});
