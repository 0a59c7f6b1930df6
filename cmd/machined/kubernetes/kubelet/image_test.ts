// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { aborted, systemClock } from "$lib/clock/mod.ts";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { ProblemError } from "$lib/problems/mod.ts";
import { KubeletImages } from "./image.ts";

shortenSleeps(1_000);

Deno.test("KubeletImages lets the kubelet run with its last image until the new one is pulled", async () => {
  await using directory = await tempDir();
  const present = new Set<string>();
  const lines: string[] = [];
  let isUp = false;
  const images = new KubeletImages({
    has: (reference) => Promise.resolve(present.has(reference)),
    async pull(reference) {
      if (!isUp) throw new Error("the registry does not respond");
      present.add(reference);
    },
    record: `${directory.path}/image`,
    log: (line) => void lines.push(line),
  });
  assert.equal((await images.choose("kubelet:1")).reference, "kubelet:1");
  present.add("kubelet:1");
  await images.saveLast("kubelet:1");
  const { reference, outdated } = await images.choose("kubelet:2");
  assert.equal(reference, "kubelet:1");
  isUp = true;
  await aborted(outdated);
  assert.equal((await images.choose("kubelet:2")).reference, "kubelet:2");
  assert.deepEqual(lines, [
    "the registry does not respond",
    "the kubelet will keep running kubelet:1 until kubelet:2 has been pulled",
  ]);
  const third = await images.choose("kubelet:3");
  assert.equal(third.reference, "kubelet:3", "an image that can be pulled is used at once");
});

Deno.test("KubeletImages starts the last image at once when the first attempt to pull fails", async () => {
  const directory = await Deno.makeTempDir();
  const { sleep } = systemClock;
  systemClock.sleep = (ms, signal) => signal ? aborted(signal) : sleep(ms);
  try {
    const images = new KubeletImages({
      has: (reference) => Promise.resolve(reference === "kubelet:1"),
      pull: (subject) =>
        Promise.reject(new ProblemError({ code: "image.denied", subject, detail: "403" })),
      record: `${directory}/image`,
      log: () => {},
    });
    await images.saveLast("kubelet:1");
    assert.equal((await images.choose("kubelet:2")).reference, "kubelet:1");
    assert.deepEqual([images.problem?.code, images.problem?.detail], [
      "image.previousInUse",
      "403",
    ]);
  } finally {
    systemClock.sleep = sleep;
    await Deno.remove(directory, { recursive: true });
  }
});
