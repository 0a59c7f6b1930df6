/** The commands of mkimage that create boot assets, installers and the controller manager. */
import { join } from "node:path";
import { findBoard } from "$lib/board/mod.ts";
import { parseOptions } from "$lib/cli/mod.ts";
import { findCloud } from "$lib/platform/mod.ts";
import { PLATFORM_NAMES } from "$lib/cmdline/mod.ts";
import { developmentKeys } from "../keys.ts";
import type { Lock } from "../packages.ts";
import type { BuiltImage } from "../oci/build.ts";
import { CACHE, DIST, KEY_DIR } from "../paths.ts";
import { fillRegistry, openRegistry, registryUrl } from "../registry/client.ts";
import { serveBuilt } from "../registry/cluster_images.ts";
import { imageTable, print, progress, sizeTable } from "../output.ts";
import { buildStamp } from "../bundle.ts";
import { requireTools } from "../tools.ts";
import { buildControllerManager, controllerManagerYaml } from "./controller_manager.ts";
import type { SecureBootKey } from "./authenticode.ts";
import { ALL_FORMATS, buildDiskImage } from "./disk_formats.ts";
import { buildInstaller, installerLayout } from "./installer.ts";
import { buildIso } from "./iso.ts";
import { archOfImage, type AssetOptions, buildPxe } from "./release.ts";

const ARGUMENTS = {
  output: { type: "string" },
  platform: { type: "string", default: "metal" },
  "extra-kernel-arg": { type: "string", multiple: true, default: [] as string[] },
} as const;
/** Options of assets that firmware starts. */
const SIGNED = {
  ...ARGUMENTS,
  "secure-boot-key": { type: "string" },
  "secure-boot-cert": { type: "string" },
} as const;

const PUSH = {
  push: { type: "boolean", default: false },
  to: { type: "string" },
  ca: { type: "string" },
} as const;

export async function disk(args: string[]): Promise<void> {
  const { values, positionals: [image = DIST] } = parseOptions({
    args,
    allowPositionals: true,
    options: {
      ...SIGNED,
      format: { type: "string" },
      size: { type: "string" },
      board: { type: "string" },
    },
  });
  const cloud = findCloud(values.platform);
  const board = values.board === undefined ? undefined : findBoard(values.board);
  if (board && (cloud || values["secure-boot-key"] !== undefined)) {
    const flag = cloud ? "--platform" : "--secure-boot-key";
    throw new TypeError(`Cannot create disk: --board and ${flag} cannot be used together`);
  }
  const usual = board ? "raw.xz" : cloud?.format ?? "raw";
  const format = ALL_FORMATS.find((known) => known === (values.format ?? usual));
  if (!format) {
    throw new TypeError(
      `Cannot create disk in format "${values.format}": the format must be ` +
        `${ALL_FORMATS.join(" or ")}`,
    );
  }
  // VMware uses the size of the image, while clouds ask for one.
  const gib = Number(values.size ?? (format === "ova" ? 10 : 1.25));
  if (!(gib > 0 && gib <= 1024)) {
    throw new RangeError(
      `Cannot create disk of "${values.size}" GiB: the size must be above 0 and at most 1024`,
    );
  }
  await requireTools([
    ...["apt-get", "dpkg-deb", "mkfs.vfat", "mcopy"] as const,
    ...["qcow2", "vhd", "ova"].includes(format) ? ["qemu-img"] as const : [],
    ...format === "raw.xz" ? ["xz"] as const : [],
  ]);
  const options = await assetOptions(
    image,
    values,
    // Programs that write SD cards expect this extension.
    board
      ? `metal-${board.name}-arm64.${format.replace("raw", "img")}`
      : `${cloud?.name ?? "disk"}-${(await archOfImage(image)).name}.${format}`,
  );
  const sizeBytes = Math.floor(gib * 2 ** 30);
  print(sizeTable(await buildDiskImage({ ...options, format, sizeBytes, board })));
  print(options.output);
}

export async function iso(args: string[]): Promise<void> {
  const { values, positionals: [image = DIST] } = parseOptions({
    args,
    allowPositionals: true,
    options: SIGNED,
  });
  await requireTools(["apt-get", "dpkg-deb", "mkfs.vfat", "mcopy", "xorriso"]);
  const options = await assetOptions(image, values, `talos-${(await archOfImage(image)).name}.iso`);
  print(sizeTable(await buildIso(options)));
  print(options.output);
}

export async function pxe(args: string[]): Promise<void> {
  const { values, positionals: [image = DIST] } = parseOptions({
    args,
    allowPositionals: true,
    options: ARGUMENTS,
  });
  await requireTools(["apt-get", "dpkg-deb"]);
  const options = await assetOptions(image, values, "pxe");
  print(sizeTable(await buildPxe(options)));
  print(options.output);
}

/** Creates an installer image and optionally pushes it to a registry. */
export async function installer(args: string[]): Promise<void> {
  const { values, positionals: [image = DIST] } = parseOptions({
    args,
    allowPositionals: true,
    options: {
      ...SIGNED,
      key: { type: "string" },
      "previous-key": { type: "string" },
      ...PUSH,
    },
  });
  if (values.to) registryUrl(values.to);
  await requireTools(["apt-get", "dpkg-deb", "zstd"]);
  const built = await buildInstaller({
    ...await assetOptions(image, values, ""),
    output: values.output ?? installerLayout(image),
    privateKey: values.key ?? (await developmentKeys(KEY_DIR)).privateKey,
    previousKey: values["previous-key"],
  });
  print(imageTable([built]));
  await pushIfRequested(built, values);
}

/** Creates the image of the Talos Controller Manager and the manifests to run it. */
export async function controllerManager(lock: Lock, args: string[]): Promise<void> {
  const { values } = parseOptions({
    args,
    options: { output: { type: "string", default: DIST }, tag: { type: "string" }, ...PUSH },
  });
  if (values.to) registryUrl(values.to);
  await requireTools(["apt-get", "dpkg-deb", "npm", "tar", "zstd"]);
  await Deno.mkdir(values.output, { recursive: true });
  const built = await buildControllerManager({
    lock,
    cache: CACHE,
    say: progress(),
    stamp: await buildStamp(values.tag),
    output: join(values.output, "controller-manager"),
  });
  print(imageTable([built]));
  const manifests = join(values.output, "controller-manager.yaml");
  await Deno.writeTextFile(manifests, controllerManagerYaml(built.name));
  print(manifests);
  await pushIfRequested(built, values);
}

async function pushIfRequested(
  built: BuiltImage,
  values: {
    readonly push: boolean;
    readonly to?: string | undefined;
    readonly ca?: string | undefined;
  },
): Promise<void> {
  if (values.push) {
    const { endpoint } = await serveBuilt([built], progress());
    print(`Pushed ${built.name} to ${endpoint}`);
  }
  if (values.to) {
    using client = await openRegistry(values.to, values.ca);
    await fillRegistry(client, [built], progress());
    print(`Pushed ${built.name} to ${client.endpoint}`);
  }
}

interface AssetValues {
  readonly output?: string | undefined;
  readonly platform: string;
  readonly "extra-kernel-arg": string[];
  readonly "secure-boot-key"?: string | undefined;
  readonly "secure-boot-cert"?: string | undefined;
}

async function assetOptions(
  image: string,
  values: AssetValues,
  name: string,
): Promise<AssetOptions> {
  const { platform } = values;
  if (!PLATFORM_NAMES.includes(platform)) {
    throw new TypeError(
      `Cannot build for platform "${platform}": it must be one of ${PLATFORM_NAMES.join(", ")}`,
    );
  }
  return {
    image,
    cache: CACHE,
    say: progress(),
    output: values.output ?? join(image, name),
    extraArguments: [`talos.platform=${platform}`, ...values["extra-kernel-arg"]],
    secureBoot: await secureBootKey(values),
  };
}

/** Reads the files that the flags for Secure Boot name. Returns undefined without these flags. */
export async function secureBootKey(
  values: Pick<AssetValues, "secure-boot-key" | "secure-boot-cert">,
): Promise<SecureBootKey | undefined> {
  const { "secure-boot-key": key, "secure-boot-cert": certificate } = values;
  if (key === undefined && certificate === undefined) return undefined;
  if (!key || !certificate) {
    throw new TypeError(
      `Cannot sign for Secure Boot with ${
        key ? "--secure-boot-key" : "--secure-boot-cert"
      } alone: ` +
        `set ${key ? "--secure-boot-cert" : "--secure-boot-key"} too`,
    );
  }
  await requireTools(["osslsigncode"]);
  return {
    privateKey: await Deno.readTextFile(key),
    certificate: await Deno.readTextFile(certificate),
  };
}
