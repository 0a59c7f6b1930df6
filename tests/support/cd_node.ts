/** A machine with an empty disk that boots the image from a CD. The test serves its installers. */
import { join } from "node:path";
import { type Document, parseDocument } from "yaml";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { archOfImage } from "../../mkimage/assets/release.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { blankDisk } from "./disks.ts";
import { makeCd, testFirmware } from "./disk_image.ts";
import { installerOf, mirrorInstallers, REPOSITORY, serveInstallers } from "./installers.ts";
import {
  BOOT_MS,
  builtManifest,
  DIST,
  EVENT_MS,
  type Node,
  type NodeOptions,
  startNode,
  until,
} from "./node.ts";
import { Talosctl } from "./talosctl.ts";

const DISK_BYTES = 3 * 2 ** 30;

/** A machine in maintenance mode that installs itself once it has a configuration. */
export interface CdNode extends AsyncDisposable {
  readonly node: Node;
  /** A user with the role `os:admin`. */
  readonly user: Talosctl;
  /** Path of the disk image. */
  readonly disk: string;
  /** Release on the CD, which the machine installs. */
  readonly tag: string;
  /** The configuration for the machine. */
  readonly config: string;
  /** Installers in the registry, by tag. The one of the machine's release is included. */
  readonly images: Record<string, BuiltImage>;
  /** Applies the configuration. */
  configure(): Promise<void>;
}

export interface CdNodeOptions
  extends
    Pick<NodeOptions, "args" | "adapters" | "image" | "memoryMib" | "ports" | "config" | "disks"> {
  /** Kernel arguments of the CD. */
  readonly cdArguments?: readonly string[];
  /** Size of the disk. Default: 3 GiB. */
  readonly sizeBytes?: number;
  /** Additional entries of `machine.install.extraKernelArgs`. */
  readonly kernelArguments?: readonly string[];
  /** Changes the configuration further. */
  readonly change?: (document: Document) => void;
}

/** Starts the machine and waits until it is in maintenance mode. Its files are in `directory`. */
export async function startCdNode(
  directory: string,
  options: CdNodeOptions = {},
): Promise<CdNode> {
  const { kernelArguments = [], cdArguments = [], sizeBytes = DISK_BYTES, ...more } = options;
  const { change, config: prepare, ...machine } = more;
  await using started = new AsyncDisposableStack();
  const { image = DIST } = options;
  const arch = await archOfImage(image);
  const { version: tag } = await builtManifest(image);
  const images = { [tag]: await installerOf(image, join(directory, "this")) };
  const registry = started.use(serveInstallers(images));
  const disk = join(directory, "disk.raw");
  const cd = await makeCd(directory, cdArguments, image);
  await blankDisk(disk, sizeBytes);
  let config = "";
  const node = started.use(
    await startNode({
      disks: [disk],
      cds: [cd],
      arch,
      firmware: await testFirmware(directory, "uefi", arch),
      memoryMib: 2048,
      ...machine,
      config(text) {
        const document = parseDocument(prepare?.(text) ?? text);
        document.setIn(["machine", "install"], {
          disk: "/dev/vda",
          image: `${REPOSITORY}:${tag}`,
          wipe: false,
          extraKernelArgs: [...EMULATED_ARGUMENTS, ...kernelArguments],
        });
        mirrorInstallers(document, registry);
        change?.(document);
        return config = document.toString();
      },
    }),
  );
  const user = started.use(await Talosctl.administrator(node));
  const file = await user.file("config.yaml", config);
  await node.vm.until(/maintenance mode: talos\.config /, BOOT_MS);
  const all = started.move();
  return {
    node,
    user,
    disk,
    tag,
    config,
    images,
    async configure() {
      const insecure = ["--insecure", "--nodes", node.address];
      // The console shows maintenance mode before apid has started.
      await until(async () => void await user.print(["disks", ...insecure]), EVENT_MS, node.vm);
      await user.print(["apply-config", ...insecure, "--file", file]);
    },
    [Symbol.asyncDispose]: () => all.disposeAsync(),
  };
}
