import assert from "node:assert/strict";
import {
  loadModule,
  readKernelFile,
  readSysctl,
  REBOOT,
  sysctlPath,
  writeSysctl,
} from "./kernel.ts";
import { SyscallError } from "./libc.ts";
import { inOwnProcess, lacksProgram, layoutTest, rootTest } from "./testing.ts";

Deno.test("sysctlPath() splits names at the separator that is used first, like sysctl(8)", () => {
  assert.equal(sysctlPath("net.ipv4.ip_forward"), "/proc/sys/net/ipv4/ip_forward");
  for (const name of ["net/ipv4/conf/eth0.1/rp_filter", "net.ipv4.conf.eth0/1.rp_filter"]) {
    assert.equal(sysctlPath(name), "/proc/sys/net/ipv4/conf/eth0.1/rp_filter");
  }
});

Deno.test("sysctlPath() throws for names that lead outside /proc/sys", () => {
  for (const name of ["", "../etc/passwd", "kernel..panic", "/etc/passwd", "kernel/./panic"]) {
    assert.throws(() => sysctlPath(name), TypeError, name);
  }
});

rootTest(
  "writeSysctl() sets a parameter and throws EINVAL for an invalid value",
  async () => {
    const result = await inOwnProcess(
      `import { sysctlPath, writeSysctl } from "$ffi/kernel.ts";
     const name = "net.ipv4.ip_forward";
     writeSysctl(name, "1"); const value = Deno.readTextFileSync(sysctlPath(name)).trim();
     let code; try { writeSysctl(name, "maybe"); } catch (e) { code = (e as { code: string }).code; }
     console.log(JSON.stringify({ value, code }));`,
      ["unshare", "--net"],
    );
    assert.deepEqual(result, { value: "1", code: "EINVAL" });
  },
  lacksProgram("unshare"),
);

Deno.test({
  name: "readKernelFile() reads /sys without the permissions that daemons revoke",
  permissions: { ffi: true, read: true, sys: false, run: false },
  fn() {
    assert.equal(readKernelFile("/sys/class/net/lo/mtu"), "65536");
    assert.equal(readKernelFile("/sys/class/rtc/none/since_epoch"), undefined);
  },
});

Deno.test("readSysctl() returns a parameter, or undefined if it does not exist", () => {
  assert.equal(readSysctl("kernel.ostype"), "Linux");
  assert.equal(readSysctl("kernel.none"), undefined);
});

Deno.test("writeSysctl() throws ENOENT for an unknown parameter", () => {
  assert.throws(() => writeSysctl("kernel.none", "1"), { code: "ENOENT" });
});

Deno.test("loadModule() throws ENOENT for a missing file", async () => {
  await assert.rejects(loadModule("/nowhere.ko"), { code: "ENOENT", subject: "/nowhere.ko" });
});

rootTest("loadModule() throws the kernel's error for a file that is not a module", async () => {
  const path = await Deno.makeTempFile({ suffix: ".ko" });
  try {
    await Deno.writeTextFile(path, "no module");
    await assert.rejects(loadModule(path), (error) => {
      assert.ok(error instanceof SyscallError);
      // ENOSYS on a kernel without module support, else ENOEXEC.
      assert.ok(["ENOEXEC", "ENOSYS"].includes(error.code), error.message);
      assert.equal(error.syscall, "finit_module");
      return true;
    });
  } finally {
    await Deno.remove(path);
  }
});

rootTest("setHostname() and setDomainName() set names of up to 64 bytes", async () => {
  const result = await inOwnProcess(
    `import { setDomainName, setHostname } from "$ffi/kernel.ts";
     setHostname("node-a"); setDomainName("cluster.test");
     let code; try { setHostname("x".repeat(65)); } catch (e) { code = (e as { code: string }).code; }
     const domain = Deno.readTextFileSync("/proc/sys/kernel/domainname").trim();
     console.log(JSON.stringify({ name: Deno.hostname(), domain, code }));`,
    ["unshare", "--uts"],
  );
  assert.deepEqual(result, { name: "node-a", domain: "cluster.test", code: "EINVAL" });
}, lacksProgram("unshare"));

layoutTest("REBOOT", ["sys/reboot.h"], {
  "(unsigned)RB_AUTOBOOT": REBOOT.RESTART,
  "(unsigned)RB_HALT_SYSTEM": REBOOT.HALT,
  "(unsigned)RB_POWER_OFF": REBOOT.POWER_OFF,
  "(unsigned)RB_ENABLE_CAD": REBOOT.CAD_ON,
  "(unsigned)RB_DISABLE_CAD": REBOOT.CAD_OFF,
  "(unsigned)RB_KEXEC": REBOOT.KEXEC,
});

/** Ensures that the script runs only in a PID namespace. */
const ONLY_IN_NAMESPACE = `if (Deno.pid !== 1) throw new Error("not in a namespace");`;

// In a PID namespace, reboot(2) ends the namespace's init process, not the machine.
rootTest(
  "reboot() throws EINVAL in a PID namespace for commands that concern the machine",
  async () => {
    const result = await inOwnProcess(
      `import { reboot } from "$ffi/kernel.ts"; ${ONLY_IN_NAMESPACE}
     const code = (command: Parameters<typeof reboot>[0]) => {
       try { reboot(command); return "done"; } catch (e) { return (e as { code: string }).code; }
     };
     console.log(JSON.stringify([code("CAD_OFF"), code("KEXEC")]));`,
      ["unshare", "--pid", "--fork", "--kill-child"],
    );
    assert.deepEqual(result, ["EINVAL", "EINVAL"]);
  },
  lacksProgram("unshare"),
);

rootTest("reboot() with RESTART ends the init process of its PID namespace", async () => {
  const script = `import { reboot } from "$ffi/kernel.ts"; ${ONLY_IN_NAMESPACE} reboot("RESTART");`;
  const run = inOwnProcess(script, ["unshare", "--pid", "--fork", "--kill-child"]);
  // The process ends without output.
  await assert.rejects(run, { message: /: $/ });
}, lacksProgram("unshare"));
