import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { isBlacklisted, moduleParameters, withArguments } from "./arguments.ts";

Deno.test("moduleParameters() returns the arguments of one module, with - or _ in its name", () => {
  const cmdline = KernelCmdline.parse(
    'nvme.poll_queues=2 nvme-core.io_timeout=9 nvme_core.multipath nvme_core.dyndbg="file a +p" ' +
      "nvme_core=1 -- nvme_core.of_init=1",
  );
  assert.equal(moduleParameters(cmdline, "nvme_core"), 'io_timeout=9 multipath dyndbg="file a +p"');
  assert.equal(moduleParameters(cmdline, "nvme"), "poll_queues=2");
  assert.equal(moduleParameters(cmdline, "ahci"), "");
});

Deno.test("isBlacklisted() reads the lists of modprobe and of the kernel", () => {
  const cmdline = KernelCmdline.parse("modprobe.blacklist=igb,kvm-amd module_blacklist=hpwdt");
  const names = ["igb", "igbvf", "kvm_amd", "hpwdt"];
  assert.deepEqual(names.filter((name) => isBlacklisted(cmdline, name)), [
    "igb",
    "kvm_amd",
    "hpwdt",
  ]);
});

for (
  const [code, title, calls] of [
    [undefined, "appends the kernel arguments", ["a=1 b=2"]],
    ["EINVAL", "loads a module without arguments that it rejects", ["a=1 b=2", "a=1"]],
    ["ENODEV", "does not load a module that its arguments turn off", ["a=1 b=2"]],
  ] as const
) {
  Deno.test(`withArguments() ${title}`, async () => {
    const tried: string[] = [];
    const log: string[] = [];
    const load = withArguments(
      (_, parameters) => {
        if (tried.push(parameters) === 1 && code) throw Object.assign(new Error(code), { code });
        return true;
      },
      KernelCmdline.parse("dm_mod.b=2"),
      (line) => log.push(line),
    );
    assert.equal(await load("/md/dm-mod.ko.xz", "a=1").catch(() => false), code !== "ENODEV");
    assert.deepEqual(tried, calls);
    assert.equal(log.length, calls.length - 1);
  });
}
