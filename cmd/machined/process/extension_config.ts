/** Gives the service of an extension its entry of `machine.extensionServices`. */
import { isDeepStrictEqual } from "node:util";
import { MS, UMOUNT } from "$ffi/mount.ts";
import type { MachineSection } from "$lib/config/mod.ts";
import type { ExtensionService } from "$lib/image/mod.ts";
import { type Binder, replaceFiles } from "./files.ts";

type Entries = NonNullable<MachineSection["extensionServices"]>;

export interface ExtensionConfigDeps {
  readonly entries: () => Entries | undefined;
  readonly mounter: Binder & { unmount(target: string, flags: number): Promise<void> | void };
  /** Default: the root directory. */
  readonly root?: string;
}

export class ExtensionConfig {
  #used: Entries[string] | undefined;
  readonly #mounted: string[] = [];

  constructor(
    readonly service: Pick<ExtensionService, "name" | "uid" | "reads">,
    readonly deps: ExtensionConfigDeps,
  ) {}

  isOutdated(): boolean {
    return !isDeepStrictEqual(this.#used, this.deps.entries()?.[this.service.name]);
  }

  /** The variables at the last `prepare()`. */
  get environment(): Record<string, string> {
    const matches = (this.#used?.environment ?? []).map((text) => /^([^=]+)=(.*)$/s.exec(text));
    return Object.fromEntries(matches.flatMap((match) => match ? [match.slice(1)] : []));
  }

  /** Replaces the files of the last start. They are in memory, because they can have secrets. */
  async prepare(): Promise<void> {
    const { service: { name, uid }, deps: { entries, mounter, root = "" } } = this;
    this.#used = entries()?.[name];
    while (this.#mounted.length > 0) await mounter.unmount(this.#mounted.pop()!, UMOUNT.DETACH);
    const files = this.#used?.configFiles ?? [];
    const directory = `${root}/system/extensions/${name}`;
    await replaceFiles(
      { directory, fileMode: 0o400, uid, owns: () => true },
      Object.fromEntries(files.map(({ content }, i) => [i, content])),
    );
    for (const [i, { mountPath }] of files.entries()) {
      await this.#checkTarget(root, mountPath);
      const flags = MS.RDONLY | MS.NOSUID | MS.NODEV;
      mounter.bindMount(`${directory}/${i}`, root + mountPath, { flags });
      this.#mounted.push(root + mountPath);
    }
  }

  /**
   * Checks the target of a configuration file. A service has the mounts of the host, so it must not
   * replace the files of other programs.
   */
  async #checkTarget(root: string, path: string): Promise<void> {
    const isOwn = /^\/(etc|usr)\//.test(path) &&
      this.service.reads.some((one) => `${path}/`.startsWith(`${one}/`));
    if (isOwn && await Deno.realPath(root + path).catch(() => "") === root + path) return;
    throw new Error(
      `Cannot use the mountPath ${JSON.stringify(path)}: the file must be under /etc or /usr, be ` +
        'part of the extension, and be listed in the service\'s "reads"',
    );
  }
}
