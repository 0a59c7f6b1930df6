import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { type AcceleratorCheck, chooseAccelerator, rejectAccelerator } from "./accelerator.ts";

const linux = Deno.build.os === "linux";
const HOST = Deno.build.arch === "x86_64" ? "amd64" : "arm64";

/** Runs a check with a shell script as QEMU. `starts` counts its attempts to boot a kernel. */
async function checkWith(
  script: string,
  test: (check: AcceleratorCheck, starts: () => Promise<number>) => Promise<void>,
): Promise<void> {
  await using directory = await tempDir("accelerator-test-");
  const [program, kernel] = ["qemu", "vmlinuz"].map((name) => join(directory.path, name));
  const log = join(directory.path, "starts");
  const text = `#!/bin/sh\n[ "$1" = --version ] || echo start >>${log}\n${script}\n`;
  await Deno.writeTextFile(program!, text, { mode: 0o755 });
  await Deno.writeTextFile(kernel!, "");
  await test(
    {
      arch: HOST,
      kernel,
      program: program!,
      firstLineMs: 2_000,
      cacheDirectory: join(directory.path, "cache"),
      device: "/dev/null",
    },
    async () => (await Deno.readTextFile(log).catch(() => "")).split("\n").length - 1,
  );
}

const testWithQemu = (name: string, script: string, test: Parameters<typeof checkWith>[1]) =>
  Deno.test({
    name: linux ? name : `${name} (needs Linux)`,
    ignore: !linux,
    fn: () => checkWith(script, test),
  });

testWithQemu(
  "chooseAccelerator() selects TCG when the kernel prints nothing, and caches the result",
  '[ "$1" = --version ] && exit\nsleep 60',
  async (check, starts) => {
    const reason = "kvm does not work on this host: the test kernel printed nothing within 2 s";
    assert.deepEqual(await chooseAccelerator(check), { accelerator: "tcg", reason });
    assert.deepEqual(await chooseAccelerator(check), {
      accelerator: "tcg",
      reason: `${reason} (cached result)`,
    });
    assert.equal(await starts(), 1);
  },
);

testWithQemu(
  "chooseAccelerator() selects KVM when a kernel prints its first line",
  'echo "[    0.000000] Linux version 6.1.0"; sleep 60',
  async (check) => {
    const choice = { accelerator: "kvm", reason: "a test kernel booted successfully" };
    assert.deepEqual(await chooseAccelerator({ ...check, firstLineMs: 60_000 }), choice);
  },
);

testWithQemu(
  "chooseAccelerator() selects TCG and reports QEMU's error when QEMU exits",
  'echo "failed to initialize kvm: No such device" >&2; exit 1',
  async (check) => {
    const reason = "kvm does not work on this host: QEMU exited: failed to initialize kvm: " +
      "No such device";
    const choice = await chooseAccelerator({ ...check, firstLineMs: 60_000 });
    assert.deepEqual(choice, { accelerator: "tcg", reason });
  },
);

testWithQemu(
  "chooseAccelerator() checks again after an interrupt",
  '[ "$1" = --version ] && exit\necho "qemu: terminating on signal 2" >&2',
  async (check, starts) => {
    for (let turn = 0; turn < 2; turn++) await chooseAccelerator({ ...check, firstLineMs: 60_000 });
    assert.equal(await starts(), 2);
  },
);

testWithQemu(
  "chooseAccelerator() selects TCG without a KVM device",
  "exit 1",
  async (check, starts) => {
    const reason = "/dev/no-kvm does not exist";
    assert.deepEqual(await chooseAccelerator({ ...check, device: "/dev/no-kvm" }), {
      accelerator: "tcg",
      reason,
    });
    assert.equal(await starts(), 0);
  },
);

testWithQemu(
  "chooseAccelerator() selects TCG without a check after rejectAccelerator() has rejected KVM",
  'echo "Linux version 6.1.0"',
  async (check, starts) => {
    await rejectAccelerator("kvm", "the console of a machine stayed empty", check);
    assert.equal((await chooseAccelerator(check)).accelerator, "tcg");
    assert.equal(await starts(), 0);
  },
);

testWithQemu(
  "chooseAccelerator() repeats a failed check after an hour",
  '[ "$1" = --version ] && exit\necho "Linux version 6.1.0"',
  async (check) => {
    await rejectAccelerator("kvm", "the test kernel printed nothing within 8 s", check);
    const anHourAgo = new Date(Date.now() - 3_601_000);
    await Deno.utime(join(check.cacheDirectory, "accelerator.json"), anHourAgo, anHourAgo);
    const { accelerator } = await chooseAccelerator({ ...check, firstLineMs: 60_000 });
    assert.equal(accelerator, "kvm");
  },
);
