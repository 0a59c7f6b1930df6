/** Lets Talos 1.12 run etcd 3.7, the version that Talos 1.14 uses. */
import { join } from "node:path";
import { buildComponents } from "../../mkimage/components/build.ts";
import { chooseComponents, NEWER_ETCD_COMPONENT } from "../../mkimage/components/catalog.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { addBusybox, packImage } from "../addons/images.ts";
import { say } from "./served_images.ts";

/** The image that Talos 1.12.6 pulls if its configuration names none. */
export const TALOS_ETCD_IMAGE = "registry.k8s.io/etcd:v3.6.8";

const ETCD = "/usr/local/bin/etcd";

/** Drops the `--experimental-*` flags that Talos 1.12 passes, because etcd 3.7 rejects them. */
const WRAPPER = `#!/bin/sh
for argument; do
  shift
  case $argument in
    --experimental-*) ;;
    *) set -- "$@" "$argument" ;;
  esac
done
exec ${ETCD}.real "$@"
`;

/** Returns etcd 3.7 under the name of Talos' default image. */
export async function talosEtcd37Image(directory: string): Promise<BuiltImage> {
  const [built] = await buildComponents(chooseComponents([NEWER_ETCD_COMPONENT]), CACHE, say);
  return await packImage(
    directory,
    TALOS_ETCD_IMAGE,
    { entrypoint: [ETCD] },
    async (tree, work) => {
      await addBusybox(tree, work);
      await tree.copy(join(built!.directory, "server"), `${ETCD}.real`, 0o755);
      await Deno.writeTextFile(join(work, "wrapper"), WRAPPER);
      await tree.copy(join(work, "wrapper"), ETCD, 0o755);
    },
  );
}
