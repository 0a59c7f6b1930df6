/** A disk with two boot slots, simulated in a temporary directory, for tests of upgrades. */
import { join } from "node:path";
import {
  applyPlan,
  planInstall,
  planUpgrade,
  readEntries,
  type Slot,
} from "$lib/bootloader/mod.ts";
import { memoryDisk } from "$lib/disk/testing.ts";
import { MetaStore } from "../disk/meta.ts";
import { Slots } from "./slots.ts";

/** A disk with v1.0.0 in slot A, and v2.0.0 in slot B after `upgrade`. */
export class TestDisk implements AsyncDisposable {
  readonly logged: string[] = [];
  readonly meta: MetaStore;
  readonly #blockFile = memoryDisk(1 << 20);

  private constructor(readonly directory: string) {
    this.meta = new MetaStore({
      open: () => Promise.resolve({ ...this.#blockFile, [Symbol.asyncDispose]: async () => {} }),
      log: (line) => void this.logged.push(line),
    });
  }

  static async make({ upgraded = false, first = "v1.0.0" } = {}): Promise<TestDisk> {
    const disk = new TestDisk(await Deno.makeTempDir({ prefix: "slots-" }));
    await Deno.writeTextFile(disk.#program, "program");
    await applyPlan(disk.esp, planInstall({ version: first, options: ["a=1"] }), disk.#program);
    if (upgraded) await disk.upgrade("v2.0.0");
    return disk;
  }

  get esp(): string {
    return join(this.directory, "esp");
  }

  /** Writes a release to slot B, as the installer does. */
  async upgrade(version: string): Promise<void> {
    const steps = planUpgrade(await readEntries(this.esp), "a", { version, options: [] });
    await applyPlan(this.esp, steps, this.#program);
  }

  /**
   * Decrements the remaining tries of slot B, as the boot loader does before it starts the release.
   */
  async count(): Promise<void> {
    const entries = join(this.esp, "loader/entries");
    await Deno.rename(join(entries, "slot-b+1.conf"), join(entries, "slot-b+0-1.conf"));
  }

  /** Returns the slots as seen by a machine that has booted `running`. */
  booted(running: Slot): Slots {
    return new Slots({
      disk: "/dev/vda",
      running,
      meta: this.meta,
      withEsp: (work) => work(this.esp),
    });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.directory, { recursive: true });
  }

  get #program(): string {
    return join(this.directory, "boot.efi");
  }
}
