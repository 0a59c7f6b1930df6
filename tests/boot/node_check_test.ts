/** Tests the release check for compiled images, using the portable image. */
// @size long
import { tempDir } from "$lib/files/mod.ts";
import { keepIfGood } from "../../mkimage/compiled_image.ts";
import { developmentKeys } from "../../mkimage/keys.ts";
import { CACHE, DIST, KEY_DIR } from "../../mkimage/paths.ts";
import { verifyImage } from "../../mkimage/verify.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { clusterTest } from "../support/kubernetes.ts";
import { say } from "../support/served_images.ts";

clusterTest(
  "keepIfGood() copies an image whose node becomes Ready and upgrades itself",
  async () => {
    await using output = await tempDir();
    const { privateKey } = await developmentKeys(KEY_DIR);
    await keepIfGood(DIST, output.path, { privateKey, cache: CACHE, say });
    await verifyImage(output.path, undefined, () => {});
  },
  { size: "long", unless: await diskSkipReason(), startsMachine: true },
);
