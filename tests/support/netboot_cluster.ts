/** A cluster of one machine that boots an image over the network and installs it on its disk. */
import { join } from "node:path";
import { parseDocument } from "yaml";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { PXE_SCRIPT } from "$lib/image/mod.ts";
import { buildPxe } from "../../mkimage/assets/release.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { BootServer } from "./boot_server.ts";
import { BOOTED } from "./disk_node.ts";
import { blankDisk } from "./disks.ts";
import { installerOf, mirrorInstallers, REPOSITORY, serveInstallers } from "./installers.ts";
import { Kubectl } from "./kubectl.ts";
import { AGNHOST, CLUSTER_MS, clusterConfig, type ClusterUsers } from "./kubernetes.ts";
import { BOOT_MS, builtManifest, startNode, until, UPGRADE_MS } from "./node.ts";
import { serveClusterImages } from "./served_images.ts";
import { Talosctl } from "./talosctl.ts";

const DISK_BYTES = 12 * 2 ** 30;

/**
 * Returns once the machine has booted from its disk. Doesn't bootstrap the cluster.
 *
 * @param directory an empty directory for the disk and the served files
 */
export async function startNetbootCluster(
  image: string,
  directory: string,
): Promise<ClusterUsers & AsyncDisposable> {
  await using started = new AsyncDisposableStack();
  const served = started.use(await serveClusterImages(join(directory, "registry"), [AGNHOST]));
  const { version: tag } = await builtManifest(image);
  const installer = await installerOf(image, join(directory, "installer"));
  const installers = started.use(serveInstallers({ [tag]: installer }));

  const server = started.use(new BootServer(join(directory, "pxe")));
  const extraArguments = [`talos.config=${server.url("config.yaml")}`, ...EMULATED_ARGUMENTS];
  await buildPxe({ image, output: server.files, cache: CACHE, say: () => {}, extraArguments });

  const disk = join(directory, "disk.raw");
  await blankDisk(disk, DISK_BYTES);
  const node = started.use(
    await startNode({
      netboot: server.url(PXE_SCRIPT),
      disks: [disk],
      memoryMib: 4096,
      ports: [6443],
      config(text) {
        const document = parseDocument(clusterConfig(text, served));
        document.setIn(["machine", "install"], {
          disk: "/dev/vda",
          image: `${REPOSITORY}:${tag}`,
          extraKernelArgs: EMULATED_ARGUMENTS,
        });
        mirrorInstallers(document, installers);
        return document.toString();
      },
    }),
  );
  server.config = node.identity.config;
  await node.vm.until(/reboot requested by installation/, UPGRADE_MS);
  await node.vm.until(BOOTED, BOOT_MS, (await node.vm.console()).length);

  const talosctl = started.use(await Talosctl.administrator(node));
  const all = started.move();
  return {
    node,
    talosctl,
    kubectl: new Kubectl(served.kubectl, join(talosctl.home, "kubeconfig")),
    until: (attempt, timeoutMs = CLUSTER_MS) => until(attempt, timeoutMs, node.vm, 5_000),
    [Symbol.asyncDispose]: () => all.disposeAsync(),
  };
}
