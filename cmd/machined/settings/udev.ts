/** The setting `machine.udev.rules`. */
import { basename, dirname, join, relative } from "node:path/posix";
import type { Latest } from "$lib/service/mod.ts";
import {
  type DeviceAccess,
  deviceAccess,
  kernelVariable,
  parseUdevRules,
  type UdevDevice,
} from "$lib/udev/mod.ts";
import { entriesIn } from "../init/files.ts";
import type { Setting } from "./setting.ts";

/** Ignores the error for a missing file, because a device can be detached at any time. */
function unlessGone(error: unknown): undefined {
  if (!(error instanceof Deno.errors.NotFound)) throw error;
}

function sysDevice(path: string): UdevDevice {
  return {
    name: basename(path),
    parent: () => /\/devices\/.+\//.test(path) ? sysDevice(dirname(path)) : undefined,
    attribute: (name) =>
      Deno.readLink(join(path, name))
        .then(basename, () => Deno.readTextFile(join(path, name))).catch(() => undefined),
  };
}

/** Returns what the rules set, by the name of the device in /dev. */
async function wantedAccess(sys: string, texts: readonly string[]) {
  const rules = texts.flatMap(parseUdevRules);
  const wanted = new Map<string, DeviceAccess>();
  for (const type of rules.length > 0 ? ["block", "char"] : []) {
    for (const { name } of await entriesIn(join(sys, "dev", type))) {
      const path = await Deno.realPath(join(sys, "dev", type, name)).catch(unlessGone);
      if (!path) continue;
      const access = await deviceAccess(rules, sysDevice(path));
      if ((access.uid ?? access.gid ?? access.mode ?? access.links[0]) === undefined) continue;
      const file = await kernelVariable(sysDevice(path), "DEVNAME");
      if (file !== "") wanted.set(file, access);
    }
  }
  return wanted;
}

/** Applies the rules to all devices, and again after each of `events`. */
export function udevSetting({ events, hasKernel, sys = "/sys", dev = "/dev" }: {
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
        throw new Error(`Cannot link ${path}: it exists; use another name in machine.udev.rules`);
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
        const detail = "machine.udev.rules: the devices of a container belong to its host";
        return [{ code: "config.invalidValue", subject: "machine.udev", detail }];
      }
      const wanted = await wantedAccess(sys, rules);
      for (const name of new Set([...originals.keys(), ...wanted.keys()])) {
        await setAccess(name, wanted.get(name)).catch(unlessGone);
        if (!wanted.has(name)) originals.delete(name);
      }
      await setLinks(
        new Map([...wanted].flatMap(([name, one]) => one.links.map((link) => [link, name]))),
      );
    },
  };
}
