import { join } from "node:path";
import type { ImageManifest } from "./image.ts";
import { parseOptions } from "./kernel/options.ts";

/** Whether a Kernel Self Protection Project recommendation is met. */
export type KsppResult = "met" | "at run time" | "not met";

/** A kernel option with its recommended value. */
export interface Recommendation {
  readonly option: string;
  readonly want: string;
  /** Kernel parameter that has the same effect on a running node. */
  readonly runtime?: string;
  /** The option that it restricts. A kernel without that one meets the recommendation. */
  readonly restricts?: string;
}

/** Recommendations for x86-64 and Linux 6.12 from https://kspp.github.io/Recommended_Settings. */
export const RECOMMENDATIONS: readonly Recommendation[] = [
  ...wanted("y", [
    ...["BUG", "BUG_ON_DATA_CORRUPTION", "STRICT_KERNEL_RWX", "VMAP_STACK"],
    ...["STACKPROTECTOR", "STACKPROTECTOR_STRONG"],
    ...["SYN_COOKIES", "DEBUG_WX", "SCHED_STACK_END_CHECK", "SECCOMP", "SECCOMP_FILTER"],
    ...["SECURITY", "SECURITY_YAMA", "SECURITY_LANDLOCK", "SECURITY_LOCKDOWN_LSM"],
    ...["SECURITY_LOCKDOWN_LSM_EARLY", "HARDENED_USERCOPY"],
    ...["FORTIFY_SOURCE", "SLAB_FREELIST_RANDOM"],
    ...["SLAB_FREELIST_HARDENED", "SHUFFLE_PAGE_ALLOCATOR", "SLAB_BUCKETS"],
    ...["RANDOM_KMALLOC_CACHES", "PAGE_TABLE_CHECK", "UBSAN", "UBSAN_BOUNDS"],
    ...["X86_KERNEL_IBT", "X86_USER_SHADOW_STACK", "MITIGATION_SLS"],
    ...["UBSAN_TRAP", "KFENCE", "DEBUG_LIST", "DEBUG_SG", "DEBUG_NOTIFIERS", "LIST_HARDENED"],
    ...["INIT_ON_FREE_DEFAULT_ON", "GCC_PLUGIN_LATENT_ENTROPY", "INIT_STACK_ALL_ZERO"],
    ...["RANDSTRUCT_FULL", "GCC_PLUGIN_STACKLEAK", "ZERO_CALL_USED_REGS"],
    ...["RANDOMIZE_BASE", "RANDOMIZE_MEMORY", "X86_64", "X86_UMIP", "LEGACY_VSYSCALL_NONE"],
    ...["IOMMU_SUPPORT", "INTEL_IOMMU_DEFAULT_ON"],
    ...["EFI_DISABLE_PCI_DMA", "RESET_ATTACK_MITIGATION"],
    ...["STATIC_USERMODEHELPER", "SECURITY_DMESG_RESTRICT"],
  ]),
  { option: "STRICT_DEVMEM", want: "y", restricts: "DEVMEM" },
  { option: "IO_STRICT_DEVMEM", want: "y", restricts: "DEVMEM" },
  { option: "STRICT_MODULE_RWX", want: "y", restricts: "MODULES" },
  { option: "MODULE_SIG", want: "y", restricts: "MODULES" },
  { option: "INIT_ON_ALLOC_DEFAULT_ON", want: "y", runtime: "init_on_alloc=1" },
  { option: "MITIGATION_PAGE_TABLE_ISOLATION", want: "y", runtime: "pti=on" },
  { option: "MODULE_SIG_FORCE", want: "y", runtime: "module.sig_enforce=1", restricts: "MODULES" },
  { option: "SLAB_MERGE_DEFAULT", want: "n", runtime: "slab_nomerge" },
  { option: "RANDOMIZE_KSTACK_OFFSET_DEFAULT", want: "y" },
  { option: "PANIC_ON_OOPS", want: "y", runtime: "oops=panic" },
  { option: "PANIC_TIMEOUT", want: "-1", runtime: "panic=10" },
  { option: "BPF_JIT", want: "n", runtime: "net.core.bpf_jit_harden=2" },
  {
    option: "BPF_UNPRIV_DEFAULT_OFF",
    want: "y",
    runtime: "kernel.unprivileged_bpf_disabled=1",
  },
  // The recommendation accepts modules if all must be signed.
  { option: "MODULES", want: "n", runtime: "module.sig_enforce=1" },
  { option: "LDISC_AUTOLOAD", want: "n", runtime: "dev.tty.ldisc_autoload=0" },
  { option: "LEGACY_TIOCSTI", want: "n", runtime: "dev.tty.legacy_tiocsti=0" },
  { option: "USERFAULTFD", want: "n", runtime: "vm.unprivileged_userfaultfd=0" },
  { option: "KEXEC", want: "n", runtime: "kernel.kexec_load_disabled=1" },
  { option: "KEXEC_FILE", want: "n", runtime: "kernel.kexec_load_disabled=1" },
  ...wanted("n", [
    ...["BINFMT_MISC", "COMPAT_BRK", "COMPAT_VDSO", "DEVMEM"],
    ...["HIBERNATION", "IA32_EMULATION", "INET_DIAG", "LEGACY_PTYS"],
    ...["MODIFY_LDT_SYSCALL", "PROC_KCORE", "X86_MSR", "X86_X32_ABI"],
    ...["X86_VSYSCALL_EMULATION", "MODULE_FORCE_LOAD", "PROC_PAGE_MONITOR", "DEBUG_FS"],
  ]),
];

function wanted(want: string, options: readonly string[]): Recommendation[] {
  return options.map((option) => ({ option, want }));
}

/**
 * Recommendations that are not met, neither by Debian's kernel nor at run time. Do not add options.
 * Remove an option when a new kernel meets it; a test fails until then.
 */
export const ACCEPTED: readonly string[] = [
  ...["BINFMT_MISC", "DEBUG_FS", "DEBUG_NOTIFIERS", "DEBUG_SG", "DEVMEM", "EFI_DISABLE_PCI_DMA"],
  ...["GCC_PLUGIN_LATENT_ENTROPY", "GCC_PLUGIN_STACKLEAK", "HIBERNATION", "IA32_EMULATION"],
  ...["INET_DIAG", "INIT_ON_FREE_DEFAULT_ON", "INTEL_IOMMU_DEFAULT_ON", "MODIFY_LDT_SYSCALL"],
  ...["MODULE_FORCE_LOAD", "PAGE_TABLE_CHECK", "PROC_KCORE", "PROC_PAGE_MONITOR"],
  ...["RANDOM_KMALLOC_CACHES", "RANDSTRUCT_FULL", "STATIC_USERMODEHELPER", "UBSAN"],
  ...["UBSAN_BOUNDS", "UBSAN_TRAP", "X86_MSR", "X86_VSYSCALL_EMULATION", "X86_X32_ABI"],
  ...["ZERO_CALL_USED_REGS"],
];

/** Like `ACCEPTED`, for the flavor `hardened`. docs/hardened.md has the reasons. */
export const ACCEPTED_IF_HARDENED: readonly string[] = [
  "EFI_DISABLE_PCI_DMA",
  "INET_DIAG",
  "PROC_PAGE_MONITOR",
];

/** A recommendation compared with a kernel. */
export interface Finding extends Recommendation {
  readonly has: string;
  readonly result: KsppResult;
}

/** Compares a kernel configuration file with recommendations. A missing option means `n`. */
export function compareConfig(
  config: string,
  recommendations: readonly Recommendation[] = RECOMMENDATIONS,
): Finding[] {
  const values = parseOptions(config);
  const valueOf = (option: string) => values.get(option) ?? "n";
  return recommendations.map((recommendation) => {
    const { option, want, runtime, restricts } = recommendation;
    const has = valueOf(option);
    const isMet = has === want || (restricts !== undefined && valueOf(restricts) === "n");
    return { ...recommendation, has, result: isMet ? "met" : runtime ? "at run time" : "not met" };
  });
}

/** Returns the counts of the findings, and a Markdown table of those with a result in `order`. */
export function securityTable(
  release: string,
  findings: readonly Finding[],
  order: readonly KsppResult[] = ["not met", "at run time", "met"],
): string {
  const count = (result: KsppResult) => findings.filter((one) => one.result === result).length;
  const rows = order.flatMap((result) =>
    findings.filter((one) => one.result === result)
      .map(({ option, want, has, runtime }) =>
        `| CONFIG_${option} | ${want} | ${has} | ${result} | ${runtime ?? ""} |`
      )
  );
  return [
    `Kernel ${release}: ${count("met")} met, ${count("at run time")} set at run time, ` +
    `${count("not met")} not met.`,
    "",
    "| Option | Recommended | Actual | Result | Set by |",
    "|---|---|---|---|---|",
    ...rows,
  ].join("\n");
}

/** The line after each table in docs/hardened.md. */
const END_MARK = "<!-- end -->";

/**
 * Updates the table in a document for the kernel of a built image. @throws {Error} when a mark is
 * missing.
 */
export async function withKernelTable(document: string, dist: string): Promise<string> {
  const manifest = await Deno.readTextFile(join(dist, "manifest.json"));
  const { kernel, flavor }: ImageManifest = JSON.parse(manifest);
  const mark = `<!-- kernel table of ${flavor}: made by mkimage security -->`;
  const config = await Deno.readTextFile(join(dist, "kernel-config-amd64"));
  const start = document.indexOf(mark);
  const end = document.indexOf(END_MARK, start);
  if (start < 0 || end < 0) {
    throw new Error(`Cannot update docs/hardened.md: it has no kernel table for ${flavor}`);
  }
  const shown = flavor === "hardened" ? ["not met", "at run time"] as const : undefined;
  const table = securityTable(kernel, compareConfig(config), shown);
  return document.slice(0, start + mark.length) + `\n\n${table}\n\n` + document.slice(end);
}
