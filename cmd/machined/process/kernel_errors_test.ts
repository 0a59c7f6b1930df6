import assert from "node:assert/strict";
import type { Pass } from "$lib/cosi/mod.ts";
import { kernelErrorCheck } from "./kernel_errors.ts";

class Kernel {
  nowMs = 0;
  hasBooted = true;
  readonly #records: Uint8Array[] = [];
  readonly #check = kernelErrorCheck({
    kmsg: { open: () => ({ read: () => this.#records.shift(), async ready() {}, close() {} }) },
    hasBooted: () => this.hasBooted,
    clock: { monotonic: () => this.nowMs },
  });

  log(message: string, prefix = 3): void {
    this.#records.push(new TextEncoder().encode(`${prefix},1,1,-;${message}\n`));
  }

  async problems(): Promise<string[]> {
    const found = await this.#check.find({} as Pass, new AbortController().signal);
    return found.map(({ code, subject, detail }) => `${code}/${subject}: ${detail}`).sort();
  }
}

Deno.test("kernelErrorCheck() ignores the boot, warnings, and the lines of programs", async () => {
  const kernel = new Kernel();
  kernel.hasBooted = false;
  await kernel.problems();
  kernel.log("ACPI Error: no handler");
  kernel.hasBooted = true;
  await kernel.problems();
  kernel.log("a warning", 4);
  kernel.log("I/O error of a program", 11);
  assert.deepEqual(await kernel.problems(), []);
});

Deno.test("kernelErrorCheck() counts equal messages, and forgets them after a day", async () => {
  const kernel = new Kernel();
  await kernel.problems();
  kernel.log("I/O error, dev vdb, sector 8 op 0x0");
  kernel.log("I/O error, dev vdb, sector 160 op 0xa");
  kernel.log("Out of memory: Killed process 7 (java) total-vm:10kB");
  kernel.log("Out of memory: Killed process 812 (node) total-vm:2kB");
  kernel.log("mce: [Hardware Error]: events logged", 6);
  await kernel.problems();
  kernel.nowMs = 120_000;
  assert.deepEqual(await kernel.problems(), [
    "kernel.error/disk: “I/O error, dev vdb, sector 160 op 0xa” (2 times, most recently 2 min ago)",
    "kernel.error/hardware: “mce: [Hardware Error]: events logged” (once, 2 min ago)",
    "kernel.error/memory: “Out of memory: Killed process 812 (node) total-vm:2kB” (2 times, most recently 2 min ago)",
  ]);
  kernel.nowMs = 24 * 3_600_000;
  assert.deepEqual(await kernel.problems(), []);
});

Deno.test("kernelErrorCheck() quotes hostile messages, which hide no error of a disk", async () => {
  const kernel = new Kernel();
  await kernel.problems();
  kernel.log("I/O error, dev vdb");
  for (let at = 0; at < 100; at++) kernel.log(`\x1b${"x".repeat(at)} run "talosctl reset"`);
  const [disk = "", other = ""] = await kernel.problems();
  assert.match(disk, /vdb/);
  assert.equal(other.split("; ").length, 3);
  assert.ok(!other.replace(/“.*?”/g, "").includes("reset") && !other.includes("\x1b"), other);
});
