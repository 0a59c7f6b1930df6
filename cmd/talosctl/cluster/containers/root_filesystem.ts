/** Checks the root filesystem of a signed image, and unpacks it for the nodes of a cluster. */
import { createHash } from "node:crypto";
import { join } from "node:path";
import { findPart, ManifestError, verifyManifest } from "$lib/image/mod.ts";
import { run } from "./host_tools.ts";

/**
 * The users of a node on the host: root is `first`. The range is above those that useradd and
 * systemd assign. Pods use IDs up to 65535.
 */
export const NODE_IDS = { first: 0x7000_0000, count: 65_536 } as const;

/** Names in the directory of a cluster. */
export const UNPACKED = { root: "rootfs", image: "image", runc: "runc" } as const;

const SQUASHFS = "rootfs.sqsh";

/**
 * Unpacks the image in `source` into the directory of a cluster. As in a boot, the key comes with
 * the image.
 *
 * @throws {ManifestError} if the signature or the hash is wrong
 */
export async function unpackImage(source: string, directory: string): Promise<void> {
  const read = (name: string) =>
    Deno.readFile(join(source, name)).catch((cause) => {
      if (!(cause instanceof Deno.errors.NotFound)) throw cause;
      throw new Error(
        `Cannot find "${join(source, name)}": build the image with "deno task image", ` +
          "or set --initrd-path to an initramfs in the same directory as that file",
        { cause },
      );
    });
  const signed = {
    "manifest.json": await read("manifest.json"),
    "manifest.json.sig": await read("manifest.json.sig"),
    "signing.pub": await read("signing.pub"),
  };
  const key = new TextDecoder().decode(signed["signing.pub"]);
  const manifest = await verifyManifest(signed["manifest.json"], signed["manifest.json.sig"], key);
  const bytes = await read(SQUASHFS);
  if (createHash("sha256").update(bytes).digest("hex") !== findPart(manifest, SQUASHFS).sha256) {
    throw new ManifestError(
      `Cannot verify ${SQUASHFS}: its SHA-256 does not match manifest.json; ` +
        "re-download or rebuild the image",
    );
  }
  const root = join(directory, UNPACKED.root);
  const image = join(directory, UNPACKED.image);
  await Deno.mkdir(image);
  await Deno.chmod(image, 0o755);
  for (const [name, content] of Object.entries(signed)) {
    await Deno.writeFile(join(image, name), content, { mode: 0o644 });
  }
  // Unpack the bytes that were checked: the source may change meanwhile.
  const copy = join(directory, SQUASHFS);
  await Deno.writeFile(copy, bytes);
  await run("unsquashfs", "-quiet", "-no-progress", "-no-xattrs", "-dest", root, copy);
  await Deno.remove(copy);
  // The root of the host runs this copy, so it must not belong to the root of a node.
  await Deno.copyFile(join(root, "usr/bin/runc"), join(directory, UNPACKED.runc));
  await run("chown", "-hR", `${NODE_IDS.first}:${NODE_IDS.first}`, root, image);
}
