import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import type { Pass } from "$lib/cosi/mod.ts";
import { problemId, problemText } from "$lib/problems/mod.ts";
import { kernelLimitCheck } from "./kernel_limits.ts";

class Proc implements Disposable {
  nowMs = 0;
  readonly #path = Deno.makeTempDirSync();
  readonly #check = kernelLimitCheck({ proc: this.#path, clock: { monotonic: () => this.nowMs } });

  async problemsWith(files: Record<string, string>): Promise<string> {
    for (const [name, text] of Object.entries(files)) {
      await Deno.mkdir(dirname(join(this.#path, name)), { recursive: true });
      await Deno.writeTextFile(join(this.#path, name), `${text}\n`);
    }
    const found = await this.#check.find({} as Pass, new AbortController().signal);
    return found.map((one) => `${problemId(one)}: ${problemText(one)}`).join("\n");
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.#path, { recursive: true });
  }
}

for (
  const [sysctl, file, text] of [
    ["net.netfilter.nf_conntrack_max", "sys/net/netfilter/nf_conntrack_count", "90"],
    ["net.ipv4.neigh.default.gc_thresh3", "net/stat/arp_cache", "entries  allocs\n5a 01\n5a 02"],
    ["net.ipv6.neigh.default.gc_thresh3", "net/stat/ndisc_cache", "entries\n0000005a"],
    ["fs.file-max", "sys/fs/file-nr", "90\t0\t100"],
    ["kernel.pid_max", "loadavg", "0.10 0.20 0.30 2/90 4711"],
  ] as const
) {
  Deno.test(`kernelLimitCheck() reports 90% of ${sysctl}`, async () => {
    using proc = new Proc();
    const limit = `sys/${sysctl.replaceAll(".", "/")}`;
    assert.equal(await proc.problemsWith({ [file]: text, "sys/kernel/threads-max": "999" }), "");
    assert.equal(await proc.problemsWith({ [limit]: "101" }), "");
    const expected = new RegExp(`^kernel.limit/.*: 90 of 100 .*set ${sysctl}: "200"`);
    assert.match(await proc.problemsWith({ [limit]: "100" }), expected);
  });
}

Deno.test("kernelLimitCheck() reports a counter for an hour after it has risen", async () => {
  using proc = new Proc();
  assert.equal(await proc.problemsWith({ vmstat: "oom_kill 0" }), "");
  const found = await proc.problemsWith({
    "net/stat/nf_conntrack": "entries insert_failed drop early_drop\n01 02 02 01\n01 00 0a 00",
    "net/stat/arp_cache": "entries table_fulls\n01 01\n01 02",
    vmstat: "pgfault 9\noom_kill 2",
  });
  assert.match(found, /connections.*: 11 since.*\n.*refused: 3 since.*\n.*OOM-killed: 2 since/);
  proc.nowMs = 3_600_000;
  assert.equal(await proc.problemsWith({}), "");
  assert.match(
    await proc.problemsWith({ vmstat: "oom_kill 3" }),
    /3 since boot, most recently 0 min/,
  );
});
