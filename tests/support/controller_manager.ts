/** Deploys the Talos Controller Manager to the cluster of a test. */
import { join } from "node:path";
import { CREDENTIALS, NAMESPACE } from "$lib/pool/mod.ts";
import {
  buildControllerManager,
  controllerManagerYaml,
} from "../../mkimage/assets/controller_manager.ts";
import { readLock } from "../../mkimage/lock.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { buildStamp } from "../../mkimage/bundle.ts";
import type { Kubectl } from "./kubectl.ts";
import { say, type ServedImages } from "./served_images.ts";
import type { Talosctl } from "./talosctl.ts";

/** Builds the image of the controller manager in a subdirectory of `directory`. */
export async function managerImage(directory: string): Promise<BuiltImage> {
  const lock = await readLock();
  const output = join(directory, "image");
  return await buildControllerManager({
    lock,
    cache: CACHE,
    stamp: await buildStamp(),
    output,
    say,
  });
}

/** Applies the manifests and creates the secret with the user's credentials. */
export async function deployManager(
  { name }: Pick<BuiltImage, "name">,
  { kubectl, user, served: { registry } }: {
    readonly kubectl: Kubectl;
    readonly user: Talosctl;
    readonly served: Pick<ServedImages, "registry">;
  },
): Promise<void> {
  await kubectl.print(["apply", "-f", "-"], controllerManagerYaml(name));
  const talosconfig = await Deno.readTextFile(join(user.home, "talosconfig"));
  await kubectl.apply({
    apiVersion: "v1",
    kind: "Secret",
    metadata: { name: CREDENTIALS.secret, namespace: NAMESPACE },
    stringData: { [CREDENTIALS.key]: talosconfig, [CREDENTIALS.registryCa]: registry.ca },
  });
}
