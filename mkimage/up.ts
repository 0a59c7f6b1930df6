/**
 * Creates a local cluster with one node from the sources. Installs missing programs on this host, builds the
 * image if it is missing or outdated, gets and serves the images of Kubernetes, creates the cluster, and
 * prints its nodes, its pods and the next steps.
 *
 *     deno task up [flags of `talosctl cluster create`]
 *
 * With `--skip-kubernetes` it only starts the machine, without the images of Kubernetes.
 *
 * @module
 */
import { join } from "node:path";
import type { PatchOperation } from "$lib/config/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { areBuilt, buildComponents } from "./components/build.ts";
import { chooseComponents } from "./components/catalog.ts";
import { sha256 } from "./files.ts";
import { TALOSCTL_SOURCES, writeLauncher } from "./launcher.ts";
import {
  checkUpFlags,
  clusterFlags,
  contextFlags,
  findProvisioner,
  startExistingCluster,
  talosctl,
  unchangedNote,
  userPatch,
  userRegistries,
} from "./local_cluster.ts";
import { parseLock } from "./packages.ts";
import { progress } from "./output.ts";
import { CACHE, DIST, LOCK_FILE, ROOT } from "./paths.ts";
import {
  type ClusterImages,
  completeClusterImages,
  findClusterImages,
  installProgram,
  pullKubectl,
  serveBuilt,
} from "./registry/cluster_images.ts";
import { diskTemplate } from "./registry/disk_template.ts";
import { asHostSees, type OtherRegistries, registryPatch } from "./registry/server.ts";
import { type Purpose, setUp } from "./setup.ts";
import { buildOnce, newestSource, oldestOf, SOURCES } from "./stale.ts";

const IMAGE = [join(DIST, "vmlinuz-amd64"), join(DIST, "initramfs-amd64.xz")];
const IMAGE_FLAGS = ["--vmlinuz-path", IMAGE[0] ?? "", "--initrd-path", IMAGE[1] ?? ""];
const KUBECTL = join(DIST, "kubectl");
/** The command that runs tasks for this user. With npx, `deno` is not in PATH. */
const RUNTIME = Deno.env.get("npm_command") === "exec"
  ? `npx -y deno@${Deno.version.deno}`
  : "deno";
const machineOnly = Deno.args.includes("--skip-kubernetes");
/** Flags that identify the cluster, for commands that do not support the others. */
const identifyingFlags = clusterFlags(Deno.args);
/** The command that removes the cluster. */
const down = [RUNTIME, "task", "down", ...identifyingFlags].join(" ");
const step = progress();

try {
  await up();
} catch (error) {
  say(messageOf(error));
  Deno.exit(1);
}

async function up(): Promise<void> {
  const flagsCode = await checkUpFlags(Deno.args);
  if (flagsCode !== undefined) Deno.exit(flagsCode);
  const others = userRegistries(Deno.args);
  const changes = await userPatch(Deno.args);
  const why = await buildReason();
  const purposes: Purpose[] = [
    machineOnly ? "machine" : "cluster",
    ...why ? ["image" as const] : [],
  ];
  await setUp(purposes, step);
  // Run the download in parallel with the build. They do not slow each other down.
  const finding = machineOnly ? undefined : findImages(others);
  // Avoids an unhandled rejection while the image is built. The error is handled at the await below.
  finding?.catch(() => {});
  const lock = join(CACHE, "locks", `image-${sha256(DIST).slice(0, 16)}`);
  if (why) await buildOnce({ lock, reason: buildReason, build, say: step });
  await writeLauncher(join(DIST, "talosctl"), TALOSCTL_SOURCES, step);
  const provisioner = await findProvisioner([...IMAGE_FLAGS, ...Deno.args]);
  const hasDisks = provisioner === "qemu";
  const flags = finding ? await kubernetesFlags(await finding, others, changes, hasDisks) : [];
  const isNew = await create([...flags, "--provisioner", provisioner]);
  const { kubernetes, talos } = await contextFlags(Deno.args);
  await exitOnFailure(talosctl(["services", ...talos]));
  const hasKubectl = kubernetes.length > 0 &&
    await Deno.stat(KUBECTL).then(() => true, () => false);
  if (hasKubectl) {
    for (const what of [["nodes", "-o", "wide"], ["pods", "-A", "-o", "wide"]]) {
      await exitOnFailure(exitCodeOf(KUBECTL, [...kubernetes, "get", ...what]));
    }
  }
  const named = identifyingFlags.map((word) => ` ${word}`).join("");
  say(`
The ${kubernetes.length > 0 ? "cluster" : "node"} is up. Try:
${hasKubectl ? "\n  dist/kubectl get pods -A" : ""}
  dist/talosctl dashboard
  dist/talosctl logs machined
  dist/talosctl cluster show${named}

and when you are done:

  ${down}
`);
  const note = isNew ? undefined : unchangedNote(Deno.args, why !== undefined, down);
  if (note !== undefined) say(note);
}

/** Returns why the image must be built, or undefined if the one in dist/ is up to date. */
async function buildReason(): Promise<string | undefined> {
  const oldest = await oldestOf(IMAGE);
  if (oldest === undefined) return "there is no image in dist/";
  return await newestSource(SOURCES) > oldest ? "the image is older than its sources" : undefined;
}

async function build(why: string): Promise<void> {
  step(`building the image: ${why}`);
  await exitOnFailure(exitCodeOf(Deno.execPath(), ["task", "--quiet", "image"]));
}

/** Images of Kubernetes, and whether kubectl was pulled. */
interface Found {
  readonly images: ClusterImages;
  readonly kubectl: boolean;
}

async function findImages({ gateway, mirrors: given }: OtherRegistries): Promise<Found> {
  step("getting the images of Kubernetes");
  const mirrors = Object.fromEntries(
    Object.entries(given).map(([host, urls]) => [
      host,
      urls.map((url) => asHostSees(url, gateway)),
    ]),
  );
  const options = { mirrors, cache: CACHE, say: step };
  const kubectl = chooseComponents(["kubectl"]);
  const [images, pulled] = await Promise.all([
    findClusterImages(options),
    areBuilt(kubectl, CACHE).then(async (built) =>
      !built && await pullKubectl(KUBECTL, options).then(() => true, () => false)
    ),
  ]);
  return { images, kubectl: pulled };
}

/** Builds the missing images and serves all of them. Returns the flags that tell the node where they are. */
async function kubernetesFlags(
  { images, kubectl }: Found,
  others: OtherRegistries,
  changes: readonly PatchOperation[],
  hasDisks: boolean,
): Promise<string[]> {
  const lock = parseLock(await Deno.readTextFile(LOCK_FILE));
  const all = await completeClusterImages(images, { lock, cache: CACHE, say: step });
  const registry = await serveBuilt(all, step);
  const component = chooseComponents(["kubectl"]);
  if (!kubectl && (images.toCompile.size > 0 || await areBuilt(component, CACHE))) {
    const [program] = await buildComponents(component, CACHE, step);
    await installProgram(program!.programs[0]!.path, KUBECTL);
  }
  const patch = registryPatch(registry, all.map(({ name }) => name), others);
  const disk = hasDisks
    ? await diskTemplate({ registry, images: all, lock, cache: CACHE, say: step })
    : undefined;
  return [
    // This flag overrides the user's --config-patch, so it must include the user's changes.
    ...["--config-patch", JSON.stringify([...JSON.parse(patch), ...changes])],
    ...disk === undefined ? [] : ["--disk-template", disk],
  ];
}

/** Starts the existing cluster, or creates it if there is none. Returns whether it is new. */
async function create(flags: readonly string[]): Promise<boolean> {
  if (await startExistingCluster(identifyingFlags, down)) return false;
  // If a flag is given twice, the last one applies.
  await exitOnFailure(talosctl(["cluster", "create", ...IMAGE_FLAGS, ...Deno.args, ...flags]));
  return true;
}

/** Runs a program in the top directory of the repository. Returns its exit code. */
async function exitCodeOf(program: string, args: readonly string[]): Promise<number> {
  const command = new Deno.Command(program, { args: [...args], cwd: ROOT, stdin: "null" });
  return (await command.spawn().status).code;
}

/** Exits with the code of a failed step, which has already printed the reason. */
async function exitOnFailure(step: Promise<number>): Promise<void> {
  const code = await step;
  if (code !== 0) Deno.exit(code);
}

function say(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(`${line}\n`));
}
