import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { ConfigStore } from "../config/store.ts";
import { writeUserSysctls } from "../config/user_files.ts";
import { testConfig } from "../controllers_testing.ts";
import {
  enforceKsppRequirements,
  KSPP_SYSCTLS,
  missingArguments,
  type Sysctls,
  writeRequiredSysctls,
} from "./kernel.ts";

shortenSleeps(1_000);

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
  assert.throws(() => task.run(SIGNAL), /command line lacks slab_nomerge/);
  assert.deepEqual(sysctls.written, []);
});

Deno.test("enforceKsppRequirements() logs a sysctl that the kernel does not know", () => {
  const sysctls = recorder((name) => name !== "dev.tty.legacy_tiocsti");
  const lines: string[] = [];
  const cmdline = KernelCmdline.parse("slab_nomerge pti=on");
  const log = (line: string) => void lines.push(line);
  enforceKsppRequirements({ cmdline, sysctls, refuseUnsignedModules() {}, log }).run(SIGNAL);
  assert.ok(sysctls.written.includes("kernel.kptr_restrict"));
  assert.deepEqual(lines, ["sysctl dev.tty.legacy_tiocsti is not known to this kernel"]);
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
  assert.deepEqual(lines, ["Cannot refuse unsigned kernel modules: no such parameter"]);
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

Deno.test("writeUserSysctls() loads the module of a sysctl, reports a value that the kernel rejects, and sets the others", async () => {
  const { text } = await testConfig();
  const config = new ConfigStore();
  const sysctls =
    "    sysctls: { net.core.somaxconn: many, vm.swappiness: '10', net.ipv4.vs.conntrack: '1' }\n";
  config.accept(text.replace(/^machine:\n/m, `machine:\n${sysctls}`), () => {});
  const written: string[] = [];
  const kernel = {
    exists: (name: string) => !name.startsWith("net.ipv4.vs."),
    write(name: string, value: string) {
      if (value === "many") throw new Error(`Cannot set sysctl "${name}": Invalid argument`);
      written.push(name);
    },
  };
  const lines: string[] = [];
  const modules = { load: async (names: readonly string[]) => void written.push(...names) };
  const deps = { config, sysctls: kernel, modules, log: (line: string) => lines.push(line) };
  await writeUserSysctls(deps).run(SIGNAL);
  assert.deepEqual(written, ["vm.swappiness", "ip_vs", "net.ipv4.vs.conntrack"]);
  assert.match(lines.join("\n"), /net\.core\.somaxconn.*Invalid argument; this value is ignored$/);
  assert.equal(config.running.value?.invalid?.length, 1);
});

Deno.test("writeUserSysctls() ignores kernel.modules_disabled, because pods need modules later", async () => {
  const { text } = await testConfig();
  const config = new ConfigStore();
  const sysctls = "    sysctls: { kernel.modules_disabled: '1', vm.swappiness: '10' }\n";
  config.accept(text.replace(/^machine:\n/m, `machine:\n${sysctls}`), () => {});
  const kernel = recorder(() => true);
  const modules = { load: () => Promise.resolve() };
  await writeUserSysctls({ config, sysctls: kernel, modules, log: () => {} }).run(SIGNAL);
  assert.deepEqual(kernel.written, ["vm.swappiness"]);
  assert.match(config.running.value!.invalid![0]!.message, /modules that are loaded later$/);
});

Deno.test("writeUserSysctls() waits for a network interface, but not forever", async () => {
  const { text } = await testConfig();
  const config = new ConfigStore();
  const sysctls = `    sysctls:
      net/ipv6/conf/eth0.100/accept_ra: '2'
      net.ipv4.conf.eth9.rp_filter: '0'
`;
  config.accept(text.replace(/^machine:\n/m, `machine:\n${sysctls}`), () => {});
  let looks = 0;
  const exists = (name: string) => name.includes("eth0.100") && ++looks > 3;
  const written: string[] = [];
  const write = (name: string) => {
    if (!exists(name)) throw new Error(`Cannot set sysctl "${name}": No such file or directory`);
    written.push(name);
  };
  const modules = { load: () => Promise.resolve() };
  await writeUserSysctls({ config, sysctls: { exists, write }, modules, log: () => {} }).run(
    SIGNAL,
  );
  assert.deepEqual(written, ["net/ipv6/conf/eth0.100/accept_ra"]);
  assert.equal(config.running.value!.invalid!.length, 1);
});
