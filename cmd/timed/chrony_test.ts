import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { inOwnProcess, lacksProgram, output, rootTest } from "$ffi/testing.ts";
import { testProgram } from "$lib/files/test_programs.ts";

const root = fileURLToPath(new URL("../../", import.meta.url));
const CHRONYD = testProgram("chronyd");
const missing = lacksProgram("ip", CHRONYD);

/**
 * chronyd instances on loopback addresses of a network namespace. They serve the host's clock
 * without changing it.
 */
class ChronyServers implements AsyncDisposable {
  readonly namespace = `time-${crypto.randomUUID().slice(0, 8)}`;
  readonly #children: Deno.ChildProcess[] = [];
  readonly #dirs: string[] = [];

  static async start(...addresses: string[]): Promise<ChronyServers> {
    const chrony = new ChronyServers();
    await output("ip", ["netns", "add", chrony.namespace]);
    await output("ip", ["-n", chrony.namespace, "link", "set", "lo", "up"]);
    for (const address of addresses) await chrony.#add(address);
    return chrony;
  }

  async #add(address: string): Promise<void> {
    const dir = await Deno.makeTempDir();
    this.#dirs.push(dir);
    const lines = [
      ...["local stratum 3", "allow all", `bindaddress ${address}`],
      ...["cmdport 0", "bindcmdaddress /", `pidfile ${dir}/pid`, ""],
    ];
    await Deno.writeTextFile(`${dir}/chrony.conf`, lines.join("\n"));
    // -x: do not adjust the clock; -d: stay in the foreground and log to stderr.
    const chronyd = [CHRONYD, "-x", "-d", "-u", "root", "-f", `${dir}/chrony.conf`];
    this.#children.push(
      new Deno.Command("ip", {
        args: ["netns", "exec", this.namespace, ...chronyd],
        stdout: "null",
        stderr: "null",
      }).spawn(),
    );
  }

  /** Runs a module in the namespace and returns its output, parsed as JSON. */
  run<T>(script: string): Promise<T> {
    return inOwnProcess(PRELUDE + script, ["ip", "netns", "exec", this.namespace]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const child of this.#children) {
      child.kill("SIGTERM");
      await child.status;
    }
    await output("ip", ["netns", "del", this.namespace]);
    for (const dir of this.#dirs) await Deno.remove(dir, { recursive: true });
  }
}

/** Imports and helpers for every script. `again()` retries a query until chronyd is ready. */
const PRELUDE = `
  import { addressesOf, queryAddress, querySntp } from "${root}cmd/timed/sntp.ts";
  import { Timed } from "${root}cmd/timed/timed.ts";
  import { Responder } from "${root}cmd/timed/testing.ts";
  import { clockTime } from "$ffi/clock.ts";
  const options = { deadlineMs: 2_000, nowNs: () => clockTime("REALTIME") };
  const longDeadline = { ...options, deadlineMs: 60_000 };
  const pause = () => new Promise((resume) => setTimeout(resume, 200));
  async function again(run) {
    for (const end = performance.now() + 60_000;; await pause()) {
      try { return await run(); } catch (error) { if (performance.now() > end) throw error; }
    }
  }`;

rootTest("querySntp() reads offset, stratum and root distance of a real chronyd", async () => {
  await using chrony = await ChronyServers.start("127.0.0.1");
  const found = await chrony.run<{ stratum: number; offsetMs: number; distanceMs: number }>(`
    const found = await again(() => querySntp("127.0.0.1", options));
    console.log(JSON.stringify({
      stratum: found.stratum,
      offsetMs: Number(found.offsetNs) / 1e6,
      distanceMs: Number(found.rootDistanceNs) / 1e6,
    }));`);
  assert.equal(found.stratum, 3);
  assert.ok(Math.abs(found.offsetMs) < 2_000, `${found.offsetMs} ms`);
  assert.ok(found.distanceMs >= 0 && found.distanceMs < 5_000, `${found.distanceMs} ms`);
}, missing);

rootTest("Timed follows three chronyd servers and outvotes one that is an hour off", async () => {
  await using chrony = await ChronyServers.start("127.0.0.1", "127.0.0.2", "127.0.0.3");
  const { done, log } = await chrony.run<{ done: string[]; log: string[] }>(`
    const servers = ["127.0.0.4", "127.0.0.1", "127.0.0.2", "127.0.0.3"];
    await using falseticker = await Responder.start({
      aheadMs: 3_600_000, hostname: "127.0.0.4", port: 123,
    });
    for (const server of servers) await again(() => querySntp(server, options));
    const done = [], log = [];
    const correct = (ns) => done.push(ns / 60_000_000_000n === 0n ? "small" : "large");
    const { promise, resolve } = Promise.withResolvers();
    const timed = new Timed({
      clock: {
        step: correct, slew: correct,
        slewLeftNs: () => 0n, markSynchronized: () => done.push("right"), writeHardwareClock() {},
        hardwareNs: () => undefined, isSynchronized: () => true,
      },
      nowNs: options.nowNs, monotonicNs: () => clockTime("MONOTONIC"),
      resolve: (server) => addressesOf(server, longDeadline),
      query: (server, address) => queryAddress(server, address, longDeadline),
      startServer: "127.0.0.1", random: Math.random,
      log: (line) => log.push(line), onReady: resolve,
    });
    timed.configure({ servers, disabled: false, configured: true, notBeforeMs: 0, casValidFromMs: 0 });
    await promise;
    await timed.close();
    console.log(JSON.stringify({ done, log }));
    Deno.exit(0);`);
  assert.deepEqual(done, ["small", "right"]);
  assert.match(
    log.join("\n"),
    /ignoring 127\.0\.0\.4 \(127\.0\.0\.4\): its time is off by (5[89]m|1h[01]m)/,
  );
}, missing);
