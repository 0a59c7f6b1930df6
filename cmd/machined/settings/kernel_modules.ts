/** The setting `machine.kernel.modules`. */
import { exists } from "$lib/files/mod.ts";
import { moduleName } from "$lib/kmod/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { KernelModules } from "../init/modules.ts";
import type { Setting } from "./setting.ts";

interface Module {
  readonly name: string;
  readonly parameters?: readonly string[];
}

interface ModuleDeps {
  /** Absent if the kernel belongs to the host of a container. */
  readonly modules: Pick<KernelModules, "loadWith"> | undefined;
  /** Default: `/sys/module` */
  readonly directory?: string;
}

/** Loads the modules. None is ever unloaded, because pods and mounts may depend on it. */
export function modulesSetting(
  { modules, directory = "/sys/module" }: ModuleDeps,
): Setting<readonly Module[]> {
  /** The parameters that are in effect, as `module.name=value`. */
  const done = new Set<string>();

  async function load(name: string, parameters: readonly string[], signal: AbortSignal) {
    if (!modules) {
      const isLoaded = await exists(`${directory}/${name}`);
      if (isLoaded && parameters.length === 0) return;
      throw new Error("a container shares its host's kernel; load the module on the host");
    }
    const isNew = await modules.loadWith(name, parameters.join(" "), signal);
    for (const parameter of parameters) {
      if (!isNew && !done.has(`${name}.${parameter}`)) await set(name, parameter);
      done.add(`${name}.${parameter}`);
    }
  }

  /** Sets a parameter of a module that is loaded already, if the kernel allows that. */
  async function set(name: string, parameter: string): Promise<void> {
    const [, key = "", value = "1"] = /^([^=]*)(?:=(.*))?$/.exec(parameter) ?? [];
    const path = `${directory}/${name}/parameters/${moduleName(key)}`;
    const plain = (text: string) => text.trim().replace(/^y$/i, "1").replace(/^n$/i, "0");
    if (await Deno.readTextFile(path).then((now) => plain(now) === plain(value), () => false)) {
      return;
    }
    await Deno.writeTextFile(path, value, { create: false }).catch((cause) => {
      throw new Error(
        `parameter ${key} cannot be changed while the module is loaded; reboot or, if the ` +
          `module is a driver, add ${name}.${key} to machine.install.extraKernelArgs and upgrade`,
        { cause },
      );
    });
    for (const one of done) if (one.startsWith(`${name}.${key}=`)) done.delete(one);
  }

  return {
    name: "modules",
    plan: ({ machine }) => machine.kernel?.modules ?? [],
    async apply(wanted, _previous, signal) {
      const problems: Problem[] = [];
      // Several patches can name the same module.
      for (const [name, entries] of Map.groupBy(wanted, (one) => moduleName(one.name))) {
        await load(name, entries.flatMap(({ parameters = [] }) => parameters), signal).catch(
          (error) => {
            const detail = `module ${name}: ${messageOf(error)}`;
            problems.push({ code: "config.moduleRefused", subject: name, detail });
          },
        );
      }
      return problems;
    },
  };
}
