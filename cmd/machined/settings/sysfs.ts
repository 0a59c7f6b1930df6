/** The setting `machine.sysfs`. */
import { sysctlPath } from "$ffi/kernel.ts";
import { pollUntil } from "$lib/clock/mod.ts";
import { kernelName, type LinkFacts, type MachineConfig } from "$lib/config/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import { keepsFields, type Setting } from "./setting.ts";
import { findInode, NO_SUCH_FILE, type SysfsValues } from "./sysfs_values.ts";

interface SysfsDeps {
  readonly values: SysfsValues;
  /** Changes when a device appears, whose files may need their values again. */
  readonly events: Latest<number>;
  readonly links: () => readonly LinkFacts[];
  /** False in a container, whose /sys belongs to its host. */
  readonly hasKernel: boolean;
  readonly sys?: string;
}

type Entry = readonly [name: string, value: string];

/** The wait for the file of a module or an interface that the same change adds. */
const APPEAR = { pauseMs: 250, times: 12 } as const;

/** Fails no trial, so that the files for machines also work in containers. */
const OF_HOST: Problem = {
  code: "config.invalidValue",
  subject: "machine.sysfs",
  detail: "machine.sysfs is ignored: a container shares its host's kernel",
};

/** Sets the values in /sys. A file that is removed from them gets the value that it had before. */
export function sysfsSetting(
  { values, events, links, hasKernel, sys = "/sys" }: SysfsDeps,
): Setting<{ readonly entries: readonly Entry[]; readonly events: number | undefined }> {
  const findPath = (name: string) =>
    sysctlPath(name, sys).replace(/(?<=\/net\/)[^/]+/, (link) => kernelName(link, links()));
  const exists = async (name: string) => await findInode(findPath(name)) !== undefined;

  function refused([name, value]: Entry, cause: string): Problem {
    const detail = `Cannot set ${findPath(name)} to "${value}": ${cause}`;
    return {
      code: "config.sysfsRefused",
      subject: name,
      detail,
      field: ["machine", "sysfs", name],
    };
  }

  return {
    name: "sysfs",
    needsBoot: true,
    changes: [events],
    plan: ({ machine }) => ({ entries: Object.entries(machine.sysfs ?? {}), events: events.value }),
    async apply({ entries }, previous, signal) {
      if (!hasKernel) return entries.length > 0 ? [OF_HOST] : [];
      const known = new Map(previous?.entries ?? entries);
      const added = entries.map(([name]) => name).filter((name) => !known.has(name));
      await pollUntil(async () => (await Promise.all(added.map(exists))).every(Boolean), {
        ...APPEAR,
        signal,
      });
      const files = new Map(entries.map((entry) => [findPath(entry[0]), entry]));
      const faults = await values.apply(
        "sysfs",
        new Map([...files].map(([path, [, value]]) => [path, value])),
      );
      return [...files].flatMap(([path, entry]) => {
        const cause = faults.get(path);
        return cause === undefined ? [] : [refused(entry, cause)];
      });
    },
    async predict(next, running) {
      const entries = Object.entries(next.machine.sysfs ?? {});
      if (!hasKernel) return entries.length > 0 ? [OF_HOST] : [];
      if (!keepsFields(next, running, "kernel", "network", "udev")) return [];
      const problems: Problem[] = [];
      for (const [name, value] of entries) {
        if (!await exists(name)) problems.push(refused([name, value], NO_SUCH_FILE));
        // A new value can create the files of later entries, as a CPU governor does.
        else if (running?.machine.sysfs?.[name] !== value) break;
      }
      return problems;
    },
  };
}

/** Subsystems without files in /dev that have events for each pod. */
const LINK_SUBSYSTEMS = ["net", "queues"];

/** Returns whether an event of a device can matter for `machine.sysfs` or `machine.udev`. */
export function needsDeviceEvent({ machine }: MachineConfig, subsystem = ""): boolean {
  const texts = [...Object.keys(machine.sysfs ?? {}), ...machine.udev?.rules ?? []];
  if (!LINK_SUBSYSTEMS.includes(subsystem)) return texts.length > 0;
  return texts.some((text) => /\bnet\b/.test(text));
}
