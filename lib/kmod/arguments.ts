/** Kernel arguments for modules. The kernel itself applies them only to built-in code. */
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { moduleName, nameOfFile } from "./mod.ts";

/** Returns the parameters that arguments of the form `module.parameter=value` give a module. */
export function moduleParameters(cmdline: KernelCmdline, name: string): string {
  const own = cmdline.args.filter(({ key }) => moduleName(key).startsWith(`${name}.`));
  const args = own.map((arg) => ({ ...arg, key: arg.key.slice(name.length + 1) }));
  return new KernelCmdline(args).toString();
}

/** Returns whether the kernel arguments forbid loading a module for its devices. */
export function isBlacklisted(cmdline: KernelCmdline, name: string): boolean {
  return [...cmdline.list("modprobe.blacklist"), ...cmdline.list("module_blacklist")]
    .some((listed) => moduleName(listed) === name);
}

/** Loads a module file. Returns false if it is already loaded. Throws if the kernel rejects it. */
export type LoadModule = (path: string, parameters: string) => boolean | Promise<boolean>;

/** The errors with which the kernel rejects the value of a parameter. */
const INVALID_VALUE: readonly unknown[] = ["EINVAL", "ERANGE", "ENOSPC"];

/**
 * Returns a loader that appends the parameters in the kernel arguments. If the kernel rejects them,
 * it loads the module without them, so that a typing error cannot cost a node its disk.
 */
export function withArguments(
  load: LoadModule,
  cmdline: KernelCmdline,
  log: (line: string) => void,
): (path: string, parameters?: string) => Promise<boolean> {
  return async (path, parameters = "") => {
    const name = nameOfFile(path);
    const given = moduleParameters(cmdline, name);
    try {
      return await load(path, `${parameters} ${given}`.trim());
    } catch (error) {
      if (given === "" || !INVALID_VALUE.includes((error as { code?: string }).code)) throw error;
      const isNew = await load(path, parameters);
      log(`kernel module ${name} rejected its kernel arguments and was loaded without them`);
      return isNew;
    }
  };
}
