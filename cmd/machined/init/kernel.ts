/** Kernel parameters: required arguments, sysctls and resource limits. */
import { Fd, O } from "$ffi/fd.ts";
import { readSysctl, sysctlPath, writeSysctl } from "$ffi/kernel.ts";
import { setLimit } from "$ffi/process.ts";
import type { KernelCmdline } from "$lib/cmdline/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Task } from "./sequencer.ts";

/** The sysctls of the running kernel. Errors contain the name and the value. */
export const kernelSysctls: ReadableSysctls = {
  isWritable(name) {
    try {
      using _ = Fd.open(sysctlPath(name), O.WRONLY);
      return true;
    } catch {
      return false;
    }
  },
  read(name) {
    try {
      return readSysctl(name);
    } catch {
      // Some can only be written, such as vm.drop_caches.
      return undefined;
    }
  },
  exists(name) {
    try {
      return Deno.statSync(sysctlPath(name)).isFile;
    } catch {
      return false;
    }
  },
  write(name, value) {
    try {
      writeSysctl(name, value);
    } catch (cause) {
      const reason = messageOf(cause);
      throw new Error(`Cannot set sysctl "${name}" to "${value}": ${reason}`, { cause });
    }
  },
};

/** Access to sysctls by their dotted names. */
export interface Sysctls {
  /** @throws {Error} if the kernel does not have the sysctl, or rejects the value */
  write(name: string, value: string): void;
  exists(name: string): boolean;
}

export interface ReadableSysctls extends Sysctls {
  read(name: string): string | undefined;
  /** Returns false if it does not exist, is read-only, or belongs to the host of a container. */
  isWritable(name: string): boolean;
}

/** Tells whether the processor is vulnerable to Meltdown, which `pti` mitigates. */
const MELTDOWN = "/sys/devices/system/cpu/vulnerabilities/meltdown";

/** Sysctls that the Kernel Self-Protection Project (KSPP) recommends. */
export const KSPP_SYSCTLS: Readonly<Record<string, string>> = {
  "kernel.kptr_restrict": "2",
  "kernel.dmesg_restrict": "1",
  "kernel.perf_event_paranoid": "3",
  // Allows a process to trace its children, as debuggers and leak sanitizers in pods do.
  "kernel.yama.ptrace_scope": "1",
  "kernel.unprivileged_bpf_disabled": "1",
  "kernel.randomize_va_space": "2",
  "kernel.kexec_load_disabled": "1",
  "kernel.panic_on_oops": "1",
  "user.max_user_namespaces": "0",
  "net.core.bpf_jit_harden": "2",
  "dev.tty.ldisc_autoload": "0",
  "dev.tty.legacy_tiocsti": "0",
  "fs.protected_symlinks": "1",
  "fs.protected_hardlinks": "1",
  "fs.protected_fifos": "2",
  "fs.protected_regular": "2",
  "fs.suid_dumpable": "0",
  "vm.unprivileged_userfaultfd": "0",
};

/**
 * Sysctls that Kubernetes requires. `fs.file-max` is unlimited: one pod can reach the default, and
 * apid could then accept no connections. The memory of open files still counts against the pod's
 * limit.
 */
export const REQUIRED_SYSCTLS: Readonly<Record<string, string>> = {
  "net.ipv4.ip_forward": "1",
  "net.bridge.bridge-nf-call-iptables": "1",
  "net.bridge.bridge-nf-call-ip6tables": "1",
  "net.ipv6.conf.default.forwarding": "1",
  "kernel.pid_max": "262144",
  "vm.overcommit_memory": "1",
  "fs.file-max": "9223372036854775807",
  // Ceph's OSDs and some databases need more than the default of 65536.
  "fs.aio-max-nr": "1048576",
  "fs.inotify.max_user_instances": "8192",
  "fs.inotify.max_user_watches": "524288",
};

/**
 * Set before modules are loaded, so that tunnel modules create their default devices (gre0, tunl0,
 * sit0) only on the host, not in each pod. Calico up to 3.30 needs tunl0.
 */
const EARLY_SYSCTLS: Readonly<Record<string, string>> = {
  "net.core.fb_tunnels_only_for_init_net": "1",
};

/**
 * Returns the kernel arguments that KSPP requires and `cmdline` lacks. The kernel uses the last
 * value of a repeated argument. `pti=auto` is accepted for processors without Meltdown: the kernel
 * then turns page table isolation off, which makes emulated processors much faster.
 */
export function missingArguments(cmdline: KernelCmdline, meltdown = hasMeltdown()): string[] {
  const pti = cmdline.last("pti");
  const isolated = pti === "on" || pti === "auto" && !meltdown;
  return [...cmdline.has("slab_nomerge") ? [] : ["slab_nomerge"], ...isolated ? [] : ["pti=on"]];
}

/** Returns whether the processor is vulnerable to Meltdown. True if unknown. */
function hasMeltdown(): boolean {
  try {
    return Deno.readTextFileSync(MELTDOWN).trim() !== "Not affected";
  } catch {
    return true;
  }
}

/** Makes the kernel refuse unsigned modules until the next boot, like `module.sig_enforce=1`. */
export function refuseUnsignedModules(): void {
  // The kernel of the flavor `hardened` loads no modules at all.
  if (!kernelSysctls.exists("kernel.modules_disabled")) return;
  Deno.writeTextFileSync("/sys/module/module/parameters/sig_enforce", "Y");
}

/**
 * Fails if required kernel arguments are missing. Then sets the sysctls and turns on module
 * signature enforcement, because machines that boot over the network may lack
 * `module.sig_enforce=1`, which Talos 0.9 did not require.
 */
export function enforceKsppRequirements(
  deps: {
    cmdline: KernelCmdline;
    sysctls: Sysctls;
    refuseUnsignedModules: () => void;
    log: (line: string) => void;
  },
): Task {
  return {
    name: "enforceKSPPRequirements",
    run() {
      const missing = missingArguments(deps.cmdline);
      if (missing.length > 0) {
        throw new Error(`Cannot boot: the kernel command line is missing ${missing.join(" and ")}`);
      }
      writeSysctls({ ...EARLY_SYSCTLS, ...KSPP_SYSCTLS }, deps);
      try {
        deps.refuseUnsignedModules();
      } catch (error) {
        deps.log(`Cannot block unsigned kernel modules: ${messageOf(error)}`);
      }
    },
  };
}

/** Sets the sysctls that Kubernetes needs. */
export function writeRequiredSysctls(
  deps: { sysctls: Sysctls; log: (line: string) => void },
): Task {
  return { name: "writeRequiredSysctls", run: () => writeSysctls(REQUIRED_SYSCTLS, deps) };
}

/** Sets the sysctls that Kubernetes needs and that belong to the network namespace. */
export function writeNetworkSysctls(
  deps: { sysctls: Sysctls; log: (line: string) => void },
): Task {
  const own = Object.entries(REQUIRED_SYSCTLS).filter(([name]) => name.startsWith("net."));
  return { name: "writeNetworkSysctls", run: () => writeSysctls(Object.fromEntries(own), deps) };
}

/** Writes sysctls. Logs names that the kernel does not know; throws if it rejects a value. */
function writeSysctls(
  values: Readonly<Record<string, string>>,
  deps: { sysctls: Sysctls; log: (line: string) => void },
): void {
  for (const [name, value] of Object.entries(values)) {
    if (deps.sysctls.exists(name)) deps.sysctls.write(name, value);
    else deps.log(`sysctl ${name} does not exist in this kernel`);
  }
}

const OPEN_FILES = 1_048_576;

/** Raises the limit of open files for this process and its children. */
export function setResourceLimits(): Task {
  return {
    name: "setRLimit",
    run: () => setLimit("NOFILE", { soft: OPEN_FILES, hard: OPEN_FILES }),
  };
}
