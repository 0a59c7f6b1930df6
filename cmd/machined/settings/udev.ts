/** The setting `machine.udev.rules`. */
import { basename, dirname, join, relative } from "node:path/posix";
import type { Problem } from "$lib/problems/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import {
  type DeviceAccess,
  deviceAccess,
  kernelVariable,
  matchesDevice,
  parseUdevRules,
  type UdevDevice,
  type UdevRule,
} from "$lib/udev/mod.ts";
import { entriesIn } from "../process/files.ts";
import type { Setting } from "./setting.ts";
import { findInode, type SysfsValues } from "./sysfs_values.ts";

/** Ignores the error for a missing file, because a device can be detached at any time. */
function unlessGone(error: unknown): undefined {
  if (!(error instanceof Deno.errors.NotFound)) throw error;
}

/** Shows the original attributes. Otherwise a rule that changes what it compares undoes itself. */
function sysDevice(path: string, values: SysfsValues): UdevDevice {
  return {
    name: basename(path),
    parent: () => /\/devices\/.+\//.test(path) ? sysDevice(dirname(path), values) : undefined,
    attribute: (name) =>
      Deno.readLink(join(path, name))
        .then(basename, () => values.readOriginal(join(path, name))),
  };
}

/** Returns what the rules set, by the name of the device in /dev. */
async function wantedAccess(sys: string, rules: readonly UdevRule[], values: SysfsValues) {
  const wanted = new Map<string, DeviceAccess>();
  for (const type of rules.length > 0 ? ["block", "char"] : []) {
    for (const { name } of await entriesIn(join(sys, "dev", type))) {
      const path = await Deno.realPath(join(sys, "dev", type, name)).catch(unlessGone);
      if (!path) continue;
      const access = await deviceAccess(rules, sysDevice(path, values));
      if ((access.uid ?? access.gid ?? access.mode ?? access.links[0]) === undefined) continue;
      const file = await kernelVariable(sysDevice(path, values), "DEVNAME");
      if (file !== "") wanted.set(file, access);
    }
  }
  return wanted;
}

/** Returns the directories of the devices that a rule matches, also of those without a node. */
async function findDevices(sys: string, rule: UdevRule, values: SysfsValues): Promise<string[]> {
  const found: string[] = [];
  for (const top of ["class", "bus"]) {
    for (const { name: subsystem } of await entriesIn(join(sys, top))) {
      if (!rule.subsystemTests.every((holds) => holds(subsystem))) continue;
      const directory = join(sys, top, subsystem, top === "bus" ? "devices" : "");
      for (const { name } of (await entriesIn(directory)).filter(({ isSymlink }) => isSymlink)) {
        const path = await Deno.realPath(join(directory, name)).catch(unlessGone);
        if (path && await matchesDevice(rule, sysDevice(path, values))) found.push(path);
      }
    }
  }
  return found;
}

/** Writes the attributes that the rules set. Later rules win. */
async function setAttributes(
  sys: string,
  rules: readonly UdevRule[],
  values: SysfsValues,
): Promise<Problem[]> {
  const wanted = new Map<string, string>();
  for (const rule of rules.filter(({ attributes }) => attributes.size > 0)) {
    const devices = await findDevices(sys, rule, values);
    for (const [name, value] of rule.attributes) {
      const paths = devices.map((device) => join(device, name));
      const inodes = await Promise.all(paths.map(findInode));
      const present = paths.filter((_, i) => inodes[i] !== undefined);
      // A rule for disks often matches their partitions, too, which lack the file. So a missing
      // file is reported only if no device has it.
      for (const path of present.length > 0 ? present : paths.slice(0, 1)) wanted.set(path, value);
    }
  }
  return [...await values.apply("udev", wanted)].map(([path, cause]) => ({
    code: "config.sysfsRefused",
    subject: path,
    detail: `Cannot set ${path} to "${wanted.get(path)}": ${cause}`,
    field: ["machine", "udev", "rules"],
  }));
}

/** Applies the rules to all devices, and again after each of `events`. */
export function udevSetting({ values, events, hasKernel, sys = "/sys", dev = "/dev" }: {
  readonly values: SysfsValues;
  readonly events: Latest<number>;
  /** False in a container, whose devices belong to its host. */
  readonly hasKernel: boolean;
  readonly sys?: string;
  readonly dev?: string;
}): Setting<{ readonly rules: readonly string[]; readonly events: number | undefined }> {
  /** The devices as they were before the first rule. */
  const originals = new Map<string, Deno.FileInfo>();
  /** The device of each link that a rule has created. */
  const links = new Map<string, string>();

  async function setAccess(name: string, access: DeviceAccess | undefined): Promise<void> {
    const path = join(dev, name);
    const now = await Deno.lstat(path);
    if (originals.get(name)?.ino !== now.ino) originals.set(name, now);
    const original = originals.get(name)!;
    await Deno.chown(path, access?.uid ?? original.uid, access?.gid ?? original.gid);
    // As in udev, a group may read and write unless a rule has a mode.
    await Deno.chmod(path, access?.mode ?? (original.mode! & 0o777 | (access?.gid ? 0o060 : 0)));
  }

  async function setLinks(wanted: ReadonlyMap<string, string>): Promise<void> {
    for (const [link, name] of links) {
      if (wanted.get(link) === name) continue;
      await Deno.remove(join(dev, link)).catch(unlessGone);
      links.delete(link);
    }
    for (const [link, name] of wanted) {
      if (links.has(link)) continue;
      const path = join(dev, link);
      if (await Deno.lstat(path).catch(unlessGone)) {
        throw new Error(
          `Cannot create symlink ${path}: it already exists; use another name in ` +
            "machine.udev.rules",
        );
      }
      await Deno.mkdir(dirname(path), { recursive: true });
      await Deno.symlink(relative(dirname(path), join(dev, name)), path);
      links.set(link, name);
    }
  }

  return {
    name: "udev",
    changes: [events],
    plan: ({ machine }) => ({ rules: machine.udev?.rules ?? [], events: events.value }),
    async apply({ rules }) {
      if (!hasKernel && rules.length > 0) {
        const detail = "machine.udev.rules is ignored: a container's devices belong to its host";
        return [{ code: "config.invalidValue", subject: "machine.udev", detail }];
      }
      const parsed = rules.flatMap(parseUdevRules);
      const wanted = await wantedAccess(sys, parsed, values);
      for (const name of new Set([...originals.keys(), ...wanted.keys()])) {
        await setAccess(name, wanted.get(name)).catch(unlessGone);
        if (!wanted.has(name)) originals.delete(name);
      }
      await setLinks(
        new Map([...wanted].flatMap(([name, one]) => one.links.map((link) => [link, name]))),
      );
      return await setAttributes(sys, parsed, values);
    },
  };
}
