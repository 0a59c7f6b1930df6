import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import {
  enforceKsppRequirements,
  KSPP_SYSCTLS,
  missingArguments,
  type Sysctls,
  writeRequiredSysctls,
} from "./kernel.ts";

const SIGNAL = new AbortController().signal;

function recorder(known: (name: string) => boolean): Sysctls & { written: string[] } {
  const written: string[] = [];
  return { written, exists: known, write: (name) => void written.push(name) };
}

const CASES: readonly [string, string[]][] = [
  ["slab_nomerge pti=on", []],
  ["slab_nomerge= pti=on quiet", []],
  ["slab_nomerge pti=off", ["pti=on"]],
  ["slab_nomerge pti=on pti=off", ["pti=on"]],
  ["slab_nomerge pti=off pti=on", []],
  ["quiet", ["slab_nomerge", "pti=on"]],
];
for (const [line, missing] of CASES) {
  Deno.test(`missingArguments() of "${line}" are ${missing.join(" and ") || "none"}`, () => {
    const cmdline = KernelCmdline.parse(line);
    assert.deepEqual(missingArguments(cmdline, true), missing);
  });
}

Deno.test("missingArguments() accepts pti=auto only for processors without Meltdown", () => {
  const [auto, off] = ["pti=on pti=auto", "pti=off"].map((pti) =>
    KernelCmdline.parse(`slab_nomerge ${pti}`)
  );
  assert.deepEqual(missingArguments(auto!, false), []);
  assert.deepEqual(missingArguments(auto!, true), ["pti=on"]);
  assert.deepEqual(missingArguments(off!, false), ["pti=on"]);
});

Deno.test("enforceKsppRequirements() fails before it changes a sysctl if a kernel argument is missing", () => {
  const sysctls = recorder(() => true);
  const cmdline = KernelCmdline.parse("pti=on");
  const task = enforceKsppRequirements({
    cmdline,
    sysctls,
    refuseUnsignedModules: assert.fail,
    log: () => {},
  });
  assert.throws(() => task.run(SIGNAL), /command line is missing slab_nomerge/);
  assert.deepEqual(sysctls.written, []);
});

Deno.test("enforceKsppRequirements() logs a sysctl that the kernel does not know", () => {
  const sysctls = recorder((name) => name !== "dev.tty.legacy_tiocsti");
  const lines: string[] = [];
  const cmdline = KernelCmdline.parse("slab_nomerge pti=on");
  const log = (line: string) => void lines.push(line);
  enforceKsppRequirements({ cmdline, sysctls, refuseUnsignedModules() {}, log }).run(SIGNAL);
  assert.ok(sysctls.written.includes("kernel.kptr_restrict"));
  assert.deepEqual(lines, ["sysctl dev.tty.legacy_tiocsti does not exist in this kernel"]);
});

Deno.test("enforceKsppRequirements() logs the error and continues if it cannot enforce module signatures", () => {
  const lines: string[] = [];
  enforceKsppRequirements({
    cmdline: KernelCmdline.parse("slab_nomerge pti=on"),
    sysctls: recorder(() => true),
    refuseUnsignedModules() {
      throw new Error("no such parameter");
    },
    log: (line) => void lines.push(line),
  }).run(SIGNAL);
  assert.deepEqual(lines, ["Cannot block unsigned kernel modules: no such parameter"]);
});

Deno.test("writeRequiredSysctls() sets fs.file-max to the maximum", () => {
  const values = new Map<string, string>();
  const sysctls = {
    exists: () => true,
    write: (name: string, value: string) => void values.set(name, value),
  };
  writeRequiredSysctls({ sysctls, log: assert.fail }).run(SIGNAL);
  // The largest value that the kernel accepts.
  assert.equal(values.get("fs.file-max"), String(2n ** 63n - 1n));
});

Deno.test("KSPP_SYSCTLS allow debuggers in pods, which trace their own children", () => {
  assert.equal(KSPP_SYSCTLS["kernel.yama.ptrace_scope"], "1");
});

Deno.test("enforceKsppRequirements() lets tunnel modules create tunl0 on the host only", () => {
  const values = new Map<string, string>();
  enforceKsppRequirements({
    cmdline: KernelCmdline.parse("slab_nomerge pti=on"),
    sysctls: { exists: () => true, write: (name, value) => void values.set(name, value) },
    refuseUnsignedModules() {},
    log: assert.fail,
  }).run(SIGNAL);
  assert.equal(values.get("net.core.fb_tunnels_only_for_init_net"), "1");
});
