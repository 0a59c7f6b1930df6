/** The setting `machine.sysctls`. */
import { sysctlPath } from "$ffi/kernel.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { LinkStatus } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { Sysctls } from "../init/kernel.ts";
import type { KernelModules } from "../init/modules.ts";
import type { Setting } from "./setting.ts";

/** Modules that are not loaded on every node, by the prefix of their sysctls. */
const SYSCTL_MODULES: Readonly<Record<string, string>> = {
  "net.ipv4.vs.": "ip_vs",
  "net.sctp.": "sctp",
  "fs.nfs.": "nfs",
  "sunrpc.": "sunrpc",
};

const MODULES_DISABLED = "kernel.modules_disabled";

/** Captures the network interface in the path of one of its sysctls. */
const INTERFACE_SYSCTL = /^\/net\/ipv[46]\/(?:conf|neigh)\/(?!(?:all|default)\/)([^/]+)\//;
/** Number and interval of the checks for missing interfaces, for all sysctls together. */
const MAX_POLLS = 40;
const POLL_MS = 250;

interface Sysctl {
  readonly name: string;
  readonly value: string;
  /** The index of its interface. A new interface with the same name needs the value again. */
  readonly link: number | undefined;
}

interface SysctlDeps {
  readonly sysctls: Sysctls & { read(name: string): string | undefined };
  readonly modules: Pick<KernelModules, "load">;
  readonly log: (line: string) => void;
}

/** Sets the sysctls. One that is removed gets the value that it had before. */
export function sysctlsSetting({ sysctls, modules, log }: SysctlDeps): Setting<readonly Sysctl[]> {
  /** What was written, by path, with the value before the first write. */
  const changed = new Map<string, Sysctl & { readonly original: string | undefined }>();

  function restore({ name, original }: { name: string; original: string | undefined }): void {
    try {
      if (original !== undefined && sysctls.exists(name)) sysctls.write(name, original);
    } catch (error) {
      // Not a problem: it would roll back each attempt to remove the sysctl.
      log(`${messageOf(error)}; it keeps its value until the next reboot`);
    }
  }

  async function set(sysctl: Sysctl, signal: AbortSignal): Promise<void> {
    const { name, value } = sysctl;
    const dotted = name.replaceAll("/", ".");
    if (dotted === MODULES_DISABLED && Number(value) !== 0) {
      // A kernel without loadable modules does not have it, and already does what it asks for.
      if (!sysctls.exists(name)) return;
      throw new Error("the pod network and volumes need modules that are loaded later");
    }
    const [, module] = Object.entries(SYSCTL_MODULES).find(([it]) => dotted.startsWith(it)) ?? [];
    if (module && !sysctls.exists(name)) await modules.load([module], signal);
    const { original } = changed.get(keyOf(name)) ?? { original: sysctls.read(name) };
    sysctls.write(name, value);
    changed.set(keyOf(name), { ...sysctl, original });
  }

  return {
    name: "sysctls",
    needsBoot: true,
    inputs: [weak(LinkStatus)],
    plan: ({ machine }, pass) =>
      Promise.all(
        Object.entries(machine.sysctls ?? {}).map(async ([name, value]) => {
          const link = interfaceOf(name);
          return {
            name,
            value,
            link: link ? (await pass.find(LinkStatus, link))?.index : undefined,
          };
        }),
      ),
    async apply(wanted, previous = [], signal) {
      const keys = new Set(wanted.map(({ name }) => keyOf(name)));
      for (const [key, sysctl] of [...changed].toReversed()) {
        if (!keys.has(key) && changed.delete(key)) restore(sysctl);
      }
      const problems: Problem[] = [];
      let polls = 0;
      for (const sysctl of wanted) {
        const { name, value, link } = sysctl;
        const known = changed.get(keyOf(name));
        if (known?.value === value && known.link === link) continue;
        // networkd may still be creating the interface for the same configuration.
        const waits = interfaceOf(name) && !previous.some((one) => one.name === name);
        while (waits && !sysctls.exists(name) && polls++ < MAX_POLLS) {
          await systemClock.sleep(POLL_MS, signal);
        }
        await set(sysctl, signal).catch((error) => {
          const field = ["machine", "sysctls", name];
          problems.push({
            code: "config.sysctlRefused",
            subject: name,
            detail: messageOf(error),
            field,
          });
        });
      }
      return problems;
    },
  };
}

/** Returns the same text for the spellings with dots and with slashes. */
function keyOf(name: string): string {
  try {
    return sysctlPath(name, "");
  } catch {
    // Writing it reports the error.
    return name;
  }
}

function interfaceOf(name: string): string | undefined {
  return INTERFACE_SYSCTL.exec(keyOf(name))?.[1];
}
