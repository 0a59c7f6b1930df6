/**
 * Builds, signs, verifies and pushes a release: `deno task release`. See docs/release.md.
 *
 * @module
 */
import { basename, dirname, join, resolve } from "node:path";
import { ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { parseOptions } from "$lib/cli/mod.ts";
import { splitList } from "$lib/cli/mod.ts";
import { removeTree } from "$lib/files/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { IMAGE_PREFIX, VERSION } from "$lib/version/mod.ts";
import { PREVIOUS_KEY_INSTALLER } from "../assets/installer.ts";
import { buildStamp } from "../bundle.ts";
import { pinnedCompiler } from "../compiler.ts";
import { makeWorkDirectory, withTemporaryFiles } from "../files.ts";
import { publicKeyOf } from "../keys.ts";
import { readLock } from "../lock.ts";
import type { BuiltImage } from "../oci/build.ts";
import { splitImageName } from "../oci/image.ts";
import { parseArchs } from "../oci/platforms.ts";
import { print, progress } from "../output.ts";
import { CACHE, CACHED_KEY_DIRS, DIST, KEY_DIR, ROOT } from "../paths.ts";
import { openRegistry } from "../registry/client.ts";
import { setUp } from "../setup.ts";
import { orPortable, type Programs, type ReleaseBuild } from "./build.ts";
import { cleanCommit, releaseKey, requireEmpty, usableKey } from "./checks.ts";
import { writeChecksums } from "./checksums.ts";
import { pushRelease, releaseContainers, releaseKubernetes, withKubelets } from "./containers.ts";
import { releaseNodes } from "./nodes.ts";
import { checkTag, chooseAssets, IMAGE_ASSETS, parseDestination } from "./plan.ts";
import { writeProtos } from "./protos.ts";
import { releaseTalosctl } from "./talosctl.ts";
import { verifyFiles, verifyInstaller } from "./verify.ts";
import { answerHelp } from "../task_help.ts";

const OPTIONS = {
  key: { type: "string" },
  "previous-key": { type: "string" },
  tag: { type: "string", default: VERSION },
  to: { type: "string" },
  ca: { type: "string" },
  "no-push": { type: "boolean", default: false },
  output: { type: "string", default: join(DIST, "release") },
  arch: { type: "string", multiple: true, default: Object.keys(ARCHS) },
  only: { type: "string", multiple: true, default: [] as string[] },
  portable: { type: "boolean", default: false },
  fast: { type: "boolean", default: false },
} as const;

async function release(args: string[]): Promise<void> {
  const { values } = parseOptions({ args, options: OPTIONS });
  const { tag, "previous-key": previousKey } = values;
  const key = await releaseKey(values.key, KEY_DIR, ...CACHED_KEY_DIRS);
  if (previousKey !== undefined && await usableKey(previousKey) === await publicKeyOf(key)) {
    throw new TypeError("Cannot rotate the key: --key and --previous-key are the same");
  }
  checkTag(tag);
  const archs = parseArchs(values.arch);
  const assets = chooseAssets(values.only.flatMap(splitList));
  const to = values.to === undefined ? undefined : parseDestination(values.to);
  const commit = await cleanCommit(ROOT);
  const output = resolve(values.output);
  await requireEmpty(output);
  using client = to && !values["no-push"] ? await openRegistry(to.endpoint, values.ca) : undefined;
  const stamp = { ...await buildStamp(tag), imagePrefix: to?.prefix ?? IMAGE_PREFIX };
  await client?.checkAccess(splitImageName(`${stamp.imagePrefix}/installer:${tag}`).repository);

  // Modes of files end up in archives and images.
  Deno.umask(0o022);
  const say = progress();
  const work = await Deno.makeTempDir({ prefix: "release-" });
  if (Deno.env.get("DENORT_BIN")) say("ignoring DENORT_BIN: a release uses only a pinned denort");
  const compiler = values.portable
    ? undefined
    : await orPortable(pinnedCompiler(await readLock(), CACHE, work), "all programs", say);
  const build: ReleaseBuild = {
    archs,
    assets,
    stamp,
    key,
    previousKey,
    compiler,
    work,
    say,
    compression: values.fast ? "fast" : "strong",
    // A directory with the final name is always complete.
    output: await makeWorkDirectory(dirname(output), `${basename(output)}-draft`),
  };
  try {
    const kubelets = await releaseKubernetes(build);
    const built = await writeFiles(withKubelets(build, kubelets), commit, kubelets);
    await Deno.chmod(build.output, 0o755);
    await Deno.rename(build.output, output);
    print(`The release files for ${tag} are in ${output}`);
    if (!client) return;
    await pushRelease(client, { built, kubelets }, say);
    for (const { name } of [...built, ...kubelets]) print(`Pushed ${name}`);
    if (!client.endpoint.startsWith("http:")) return;
    const { host, hostname, port } = new URL(client.endpoint);
    const isLoopback = /^(localhost|127\.[\d.]+|\[::1\])$/.test(hostname);
    const url = isLoopback ? `http://ADDRESS_OF_THIS_HOST:${port || 80}` : client.endpoint;
    const mirror = `${host}=${url}`;
    print(
      "The registry does not use TLS, so add this flag when you generate a configuration: " +
        `--registry-mirror ${mirror}`,
    );
  } finally {
    await removeTree(build.output);
  }
}

/** Writes and verifies all files. Returns the container images that it has built. */
async function writeFiles(
  build: ReleaseBuild,
  commit: string,
  kubelets: readonly BuiltImage[],
): Promise<BuiltImage[]> {
  const { archs, assets, stamp, compression, key, previousKey, output, say } = build;
  const programs: Programs = {};
  if (IMAGE_ASSETS.some((name) => assets.has(name))) {
    const isCross = archs.some((arch) => arch !== HOST_ARCH);
    await setUp(["image", "media", ...isCross ? ["cross"] as const : []], say);
    if (build.compiler) await setUp(["machine", "uefi"], say);
    Object.assign(programs, await releaseNodes(build));
  }
  const built = await releaseContainers(build);
  if (assets.has("talosctl") || assets.has("manuals")) {
    Object.assign(programs, await releaseTalosctl(build));
  }
  if (assets.has("proto")) await writeProtos(output);
  if (await cleanCommit(ROOT) !== commit) {
    throw new Error("Cannot release: the checked-out commit changed during the build; try again");
  }

  say("writing checksums");
  const publicKey = await publicKeyOf(key);
  await Deno.writeTextFile(join(output, "signing.pub"), publicKey);
  const images = [...built, ...kubelets].map(({ name, manifest }) => `${name}@${manifest.digest}`);
  const facts = { version: stamp.tag, commit, built: stamp.built, compression, programs, images };
  await Deno.writeTextFile(join(output, "release.json"), JSON.stringify(facts, null, 2) + "\n");
  await writeChecksums(output, key, previousKey);

  say("verifying the release");
  for (const image of built) {
    const repository = basename(splitImageName(image.name).repository);
    if (repository === "installer") await verifyInstaller(image, publicKey);
    if (repository === PREVIOUS_KEY_INSTALLER) {
      await verifyInstaller(image, await publicKeyOf(previousKey!));
    }
  }
  await verifyFiles(output, publicKey, print);
  for (const [name, kind] of Object.entries(programs)) print(`${name} is ${kind}`);
  return built;
}

async function verify(args: string[]): Promise<void> {
  const options = { key: OPTIONS.key };
  const { values, positionals } = parseOptions({ args, options, allowPositionals: true });
  const [directory = OPTIONS.output.default] = positionals;
  if (!values.key) {
    throw new TypeError("Cannot verify without --key FILE: pass a public key that you trust");
  }
  await verifyFiles(directory, await Deno.readTextFile(values.key), print);
}

if (import.meta.main) {
  answerHelp();
  const { args } = Deno;
  try {
    if (args[0] === "verify") await verify(args.slice(1));
    else await withTemporaryFiles(() => release(args));
  } catch (error) {
    Deno.stderr.writeSync(new TextEncoder().encode(messageOf(error) + "\n"));
    Deno.exit(1);
  }
}
