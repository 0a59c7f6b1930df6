import assert from "node:assert/strict";
import type { Clock } from "$lib/clock/mod.ts";
import { verifyDisk, type VerifyDiskDeps } from "./ephemeral.ts";

const SIGNAL = new AbortController().signal;

function setup(
  busyFor: number,
): { deps: VerifyDiskDeps; logged: string[]; unmounts: () => number } {
  const logged: string[] = [];
  let now = 0;
  let unmounts = 0;
  const clock: Clock = {
    now: () => now,
    monotonic: () => now,
    sleep: async (ms) => void (now += ms),
  };
  const deps: VerifyDiskDeps = {
    isBusy: (path) => path === "/dev/vda4" && unmounts < busyFor,
    devices: ["/dev/vda3", "/dev/vda4"],
    unmount: async () => void unmounts++,
    mounts: async () => "/dev/vda4 /var xfs rw 0 0\ntmpfs /run tmpfs rw 0 0\n",
    clock,
    log: (line) => void logged.push(line),
  };
  return { deps, logged, unmounts: () => unmounts };
}

Deno.test("verifyDisk() succeeds and logs nothing if nothing uses the disk", async () => {
  const { deps, logged } = setup(0);
  await verifyDisk(deps).run(SIGNAL);
  assert.deepEqual(logged, []);
});

Deno.test("verifyDisk() retries unmounting, and logs the mounts once", async () => {
  const { deps, logged, unmounts } = setup(3);
  await verifyDisk(deps).run(SIGNAL);
  assert.equal(unmounts(), 3);
  assert.deepEqual(logged, ["waiting for /dev/vda4 to be released: /dev/vda4 at /var"]);
});

Deno.test("verifyDisk() fails and names the device that is still in use after three minutes", async () => {
  const { deps } = setup(Infinity);
  await assert.rejects(Promise.resolve(verifyDisk(deps).run(SIGNAL)), {
    message: "Cannot release /dev/vda4: still in use after 3 minutes",
  });
  assert.equal(deps.clock.monotonic(), 3 * 60_000);
});
