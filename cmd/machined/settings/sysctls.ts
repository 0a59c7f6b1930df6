/** The setting `machine.sysctls`. */
import { sysctlPath } from "$ffi/kernel.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { kernelName, type LinkFacts, type MachineConfig } from "$lib/config/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import { advice, type Problem } from "$lib/problems/mod.ts";
import { LinkStatus } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { ReadableSysctls } from "../init/kernel.ts";
import type { KernelModules } from "../init/modules.ts";
import { keepsFields, type Setting } from "./setting.ts";

/** Modules that are not loaded on every node, by the prefix of their sysctls. */
const SYSCTL_MODULES: Readonly<Record<string, string>> = {
  "net.ipv4.vs.": "ip_vs",
  "net.sctp.": "sctp",
  "fs.nfs.": "nfs",
  "sunrpc.": "sunrpc",
};

const NEEDS_MODULES = "the pod network and volumes need to load kernel modules later";

/** Sysctls for a text, whose present value can look like a number. */
const TEXT_SYSCTL = /^\/kernel\/(hostname|domainname|core_pattern)$/;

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
  readonly sysctls: ReadableSysctls;
  readonly links: () => readonly LinkFacts[];
  readonly modules: Pick<KernelModules, "load">;
  readonly log: (line: string) => void;
  /** Whether the kernel belongs to the host of a container. */
  readonly inContainer: boolean;
}

/** Sets the sysctls. One that is removed gets the value that it had before. */
export function sysctlsSetting(deps: SysctlDeps): Setting<readonly Sysctl[]> {
  const { links, modules, log, inContainer } = deps;
  const sysctls = withCardNames(deps.sysctls, links);
  /** A container does not even see some of the host's sysctls for the network. */
  const isOfHost = (name: string) => inContainer && !interfaceOf(name) && !sysctls.isWritable(name);
  /** What was written, by path, with the value before the first write. */
  const changed = new Map<string, Sysctl & { readonly original: string | undefined }>();

  function restore({ name, original }: { name: string; original: string | undefined }): void {
    try {
      if (original !== undefined && sysctls.exists(name)) sysctls.write(name, original);
    } catch (error) {
      // Not a problem: it would roll back each attempt to remove the sysctl.
      log(`${messageOf(error)}; the current value remains until the next reboot`);
    }
  }

  async function set(sysctl: Sysctl, signal: AbortSignal): Promise<void> {
    const { name, value } = sysctl;
    if (disablesModules(name, value)) {
      // A kernel without loadable modules does not have it, and already does what it asks for.
      if (!sysctls.exists(name)) return;
      throw new Error(NEEDS_MODULES);
    }
    const module = moduleOf(name);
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
            link: link
              ? (await pass.find(LinkStatus, kernelName(link, links())))?.index
              : undefined,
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
        if (isOfHost(name)) {
          problems.push(ofHost(name));
          continue;
        }
        // networkd may still be creating the interface for the same configuration.
        const waits = interfaceOf(name) && !previous.some((one) => one.name === name);
        while (waits && !sysctls.exists(name) && polls++ < MAX_POLLS) {
          await systemClock.sleep(POLL_MS, signal);
        }
        await set(sysctl, signal).catch((error) => {
          // Some values are only for the host, or need one of its modules, such as bbr for TCP.
          const isDenied = inContainer && !interfaceOf(name) &&
            ["EPERM", "ENOENT"].includes(error.cause?.code);
          problems.push(isDenied ? ofHost(name) : refused(name, messageOf(error)));
        });
      }
      return problems;
    },
    predict: (next, running) =>
      Object.entries(next.machine.sysctls ?? {}).flatMap(([name, value]) => {
        if (isOfHost(name)) return [ofHost(name)];
        const fault = sysctls.exists(name)
          ? valueFault(sysctls, name, value)
          : nameFault(sysctls, name, next, running);
        return fault ? [refused(name, `Cannot set sysctl "${name}" to "${value}": ${fault}`)] : [];
      }),
  };
}

/** Lets sysctls use each name of a card. /proc/sys does not know alternative names. */
function withCardNames(sysctls: ReadableSysctls, links: SysctlDeps["links"]): ReadableSysctls {
  const resolve = (name: string) => {
    const given = interfaceOf(name);
    const actual = given && kernelName(given, links());
    return actual === given ? name : keyOf(name).slice(1).replace(`/${given}/`, `/${actual}/`);
  };
  return {
    exists: (name) => sysctls.exists(resolve(name)),
    read: (name) => sysctls.read(resolve(name)),
    isWritable: (name) => sysctls.isWritable(resolve(name)),
    write: (name, value) => sysctls.write(resolve(name), value),
  };
}

function refused(name: string, detail: string): Problem {
  const field = ["machine", "sysctls", name];
  return { code: "config.sysctlRefused", subject: name, detail, field };
}

/** Fails no trial, so that the files for machines also work in containers. */
function ofHost(name: string): Problem {
  const detail = `sysctl "${name}" is ignored: a container shares its host's kernel`;
  const remedy = advice("sysctl.setOnHost");
  return { ...refused(name, detail), code: "config.invalidValue", remedy };
}

/** Returns why the kernel will refuse a value for a sysctl that it has, if that is certain. */
function valueFault(sysctls: ReadableSysctls, name: string, value: string): string | undefined {
  if (disablesModules(name, value)) return NEEDS_MODULES;
  if (!sysctls.isWritable(name)) return "this sysctl is read-only";
  const isNumeric = /^-?\d+(\s+-?\d+)*$/.test(sysctls.read(name) ?? "") &&
    !TEXT_SYSCTL.test(keyOf(name));
  // Lists of ports and masks of CPUs can look like one number, too.
  return isNumeric && !/^\s*[\da-fx,-]*(\s|$)/i.test(value) ? "expected a number" : undefined;
}

/** Returns why a sysctl that the kernel lacks will not exist with `next`, if that is certain. */
function nameFault(
  sysctls: Pick<ReadableSysctls, "exists">,
  name: string,
  next: MachineConfig,
  running: MachineConfig | undefined,
): string | undefined {
  if (!keepsFields(next, running, "kernel") || moduleOf(name) || disablesModules(name, "1")) return;
  const link = interfaceOf(name);
  if (!link || !sysctls.exists(keyOf(name).slice(1).replace(`/${link}/`, "/lo/"))) {
    return "the kernel has no such sysctl";
  }
  return keepsFields(next, running, "network") ? `interface ${link} does not exist` : undefined;
}

function disablesModules(name: string, value: string): boolean {
  return keyOf(name) === "/kernel/modules_disabled" && Number(value) !== 0;
}

function moduleOf(name: string): string | undefined {
  const dotted = name.replaceAll("/", ".");
  return Object.entries(SYSCTL_MODULES).find(([prefix]) => dotted.startsWith(prefix))?.[1];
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
