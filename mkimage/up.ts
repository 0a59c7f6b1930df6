/**
 * Creates a local cluster with one node from the sources. Installs missing programs on this host,
 * builds the image if it is missing or outdated, gets and serves the images of Kubernetes, creates
 * the cluster, and prints its nodes and the next steps. Details go to dist/up.log; `--verbose`
 * shows them.
 *
 * With `--skip-kubernetes` it only starts the machine, without the images of Kubernetes.
 *
 * @module
 */
import { join } from "node:path";
import { Steps, withDefaults } from "$lib/cli/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { formatDuration, messageOf, shellWord } from "$lib/text/mod.ts";
import { areBuilt, buildComponents } from "./components/build.ts";
import { COMPONENTS, kubernetesComponent, NODE_COMPONENTS } from "./components/catalog.ts";
import { readExtensions } from "./extensions/definition.ts";
import { sha256 } from "./files.ts";
import { TALOSCTL_SOURCES, writeLauncher } from "./launcher.ts";
import {
  checkUpFlags,
  clusterFlags,
  contextFlags,
  findProvisioner,
  kubernetesVersion,
  parseCreateFlags,
  readLocalState,
  runProgram,
  splitExtensions,
  startExistingCluster,
  talosctl,
  unchangedNote,
  userPatch,
  userRegistries,
} from "./local_cluster.ts";
import { readLock } from "./lock.ts";
import {
  failureDemo,
  GATEWAY_PATCH,
  gatewayPatch,
  rollbackDemo,
  selectingFlags,
} from "./next_steps.ts";
import { clusterRecipes } from "./oci/recipes.ts";
import { CACHE, DIST, IMAGE_NAMES, ROOT } from "./paths.ts";
import {
  type ClusterImages,
  compilingMinutes,
  completeClusterImages,
  componentsOf,
  findClusterImages,
  installProgram,
  mirrorFlags,
  pullKubectl,
  serveBuilt,
} from "./registry/cluster_images.ts";
import { diskTemplate } from "./registry/disk_template.ts";
import { asHostSees, type OtherRegistries, registryPatch } from "./registry/server.ts";
import { CONTAINERS, installPackages, type Purpose, setUp } from "./setup.ts";
import { buildOnce, builtExtensions, newestSource, oldestOf, SOURCES } from "./stale.ts";
import { answerHelp } from "./task_help.ts";

answerHelp();

const IMAGE = [IMAGE_NAMES.vmlinuz, IMAGE_NAMES.initramfs].map((name) => join(DIST, name));
const IMAGE_FLAGS = { "vmlinuz-path": IMAGE[0] ?? "", "initrd-path": IMAGE[1] ?? "" };
const KUBECTL = join(DIST, "kubectl");
/** The command that runs tasks for this user. With npx, `deno` is not in PATH. */
const RUNTIME = Deno.env.get("npm_command") === "exec"
  ? `npx -y deno@${Deno.version.deno}`
  : "deno";
/** After `sudo`, the cluster and its credentials belong to root. */
const SUDO = Deno.uid() === 0 && Deno.env.has("SUDO_USER") ? "sudo " : "";
const LOG = join(DIST, "up.log");
const { given: extensions, rest } = splitExtensions(Deno.args);
/** The flags for `talosctl cluster create`. */
const args = rest.filter((word) => word !== "--verbose");
const createFlags = parseCreateFlags(args);
const version = kubernetesVersion(createFlags);
/** Empty if this version can only be pulled. */
const KUBECTL_COMPONENT = COMPONENTS
  .filter(({ name }) => name === kubernetesComponent("kubectl", version));
const machineOnly = args.includes("--skip-kubernetes");
/** Flags that identify the cluster, for commands that do not support the others. */
const identifyingFlags = clusterFlags(createFlags);
/** The command that removes the cluster. */
const down = [SUDO + RUNTIME, "task", "down", ...identifyingFlags.map(shellWord)].join(" ");
const steps = new Steps({
  write: (text) => void Deno.stderr.writeSync(new TextEncoder().encode(text)),
  log(line) {
    Deno.writeTextFileSync(LOG, `${new Date().toISOString()} ${line}\n`, { append: true });
  },
  columns: Deno.stderr.isTerminal() ? Deno.consoleSize().columns : undefined,
  verbose: args.length < rest.length,
});
const detail = steps.detail;
/** Shows a line even without `--verbose`, such as what is installed on this host. */
const show = (line: string) => steps.note(line);
/** What `cluster create` has printed last. With `--blank`, that is the next command. */
let lastLine = "";

/** A program has failed, and its output has the reason. */
class ExitError extends Error {
  constructor(readonly code: number) {
    super(`The full output is in ${LOG}`);
  }
}

try {
  await up();
} catch (error) {
  say(messageOf(error));
  Deno.exit(error instanceof ExitError ? error.code : 1);
}

async function up(): Promise<void> {
  const flagsCode = await checkUpFlags(createFlags);
  if (flagsCode !== undefined) Deno.exit(flagsCode);
  const others = userRegistries(createFlags);
  // Reports an invalid patch before the build.
  await userPatch(createFlags);
  await Deno.mkdir(DIST, { recursive: true });
  await Deno.writeTextFile(LOG, "");
  say("Details are in dist/up.log; --verbose shows them. Estimates are for two cores.");
  const why = await buildReason();
  const purposes: Purpose[] = [
    "machine",
    ...why ? ["image" as const] : [],
  ];
  await steps.run("Installing missing packages", "up to 2 minutes", async () => {
    await setUp(purposes, show);
    // Only root can run containers. Without these programs, QEMU runs the nodes.
    const isComplete = Deno.uid() !== 0 || await installContainerTools();
    await writeLauncher(join(DIST, "talosctl"), TALOSCTL_SOURCES, show);
    return isComplete;
  }, (isComplete) => ({ hasFailed: !isComplete }));
  // Run the download in parallel with the build. They do not slow each other down.
  const finding = machineOnly ? undefined : findImages(others);
  // Avoids an unhandled rejection while the image is built. The error is handled at the await
  // below.
  finding?.catch(() => {});
  if (why) {
    const lock = join(CACHE, "locks", `image-${sha256(DIST).slice(0, 16)}`);
    const expected = await areBuilt(NODE_COMPONENTS, CACHE) ? "1 to 3 minutes" : "3 to 6 minutes";
    const work = () => buildOnce({ lock, reason: buildReason, build, say: detail });
    await steps.run("Building the image", expected, work);
  }
  const needsMachine = extensions.length > 0 || args.some((word) => /^--vmlinuz-path/.test(word));
  const withImage = { ...createFlags, args: withDefaults(IMAGE_FLAGS, args) };
  const provisioner = await findProvisioner(withImage, needsMachine);
  const hasDisks = provisioner === "qemu";
  const found = finding &&
    await steps.run(
      "Downloading Kubernetes",
      "up to 2 minutes",
      () => finding,
      ({ images, durationMs }) => ({ hasFailed: images.toCompile.size > 0, durationMs }),
    );
  const flags = found ? await kubernetesFlags(found, others, hasDisks) : [];
  const isNew = await steps.run(
    `Starting the ${machineOnly ? "node" : "cluster"}`,
    hasDisks ? `without KVM, ${machineOnly ? "1 to 2" : "3 to 15"} minutes` : "1 to 2 minutes",
    () => create(withDefaults({ ...IMAGE_FLAGS, provisioner }, [...flags, ...args])),
  );
  if (isNew && args.includes("--blank")) {
    return say(`\n${lastLine.replace(" talosctl ", ` ${SUDO}dist/talosctl `)}`);
  }
  await printNextSteps();
  const note = isNew ? undefined : unchangedNote(createFlags, why !== undefined, down);
  if (note !== undefined) say(note);
}

/** Returns whether it has succeeded. */
async function installContainerTools(): Promise<boolean> {
  try {
    await installPackages(CONTAINERS, show);
    return true;
  } catch (error) {
    steps.note(
      `Cannot install the tools for running nodes in containers: ${messageOf(error)}`,
    );
    return false;
  }
}

async function printNextSteps(): Promise<void> {
  const state = await readLocalState(createFlags);
  await Deno.writeTextFile(join(ROOT, GATEWAY_PATCH), gatewayPatch(state));
  const flags = selectingFlags(state, Deno.env.toObject());
  const client = `${SUDO}dist/talosctl ${flags.talosctl}`;
  const kubectl = `${SUDO}dist/kubectl ${flags.kubectl}`;
  const duration = formatDuration(Math.round(performance.now() / 1000) * 1000);
  const { kubernetes } = await contextFlags(createFlags);
  const hasKubectl = kubernetes.length > 0 &&
    await exists(KUBECTL);
  if (hasKubectl) await succeeds(runProgram(KUBECTL, [...kubernetes, "get", "nodes"]));
  const named = identifyingFlags.map((word) => ` ${shellWord(word)}`).join("");
  say(`
The ${kubernetes.length > 0 ? "cluster" : "node"} is up after ${duration}. Try:
${hasKubectl ? `\n  ${kubectl} get pods -A` : ""}
  ${client} dashboard
  ${client} logs machined
  ${SUDO}dist/talosctl cluster show${named}
${rollbackDemo(state, client)}${hasKubectl ? failureDemo(kubectl, client) : ""}
When you are done:

  ${down}
`);
}

/** Returns why the image must be built, or undefined if the one in dist/ is up to date. */
async function buildReason(): Promise<string | undefined> {
  const wanted = await readExtensions(extensions);
  const oldest = await oldestOf(IMAGE);
  if (oldest === undefined) return "there is no image in dist/";
  const names = wanted.map(({ name }) => name);
  if (names.length > 0 && `${names}` !== `${await builtExtensions(DIST)}`) {
    return "the image has different extensions";
  }
  const sources = [...SOURCES, ...wanted.map(({ file }) => file)];
  return await newestSource(sources) > oldest ? "the image is older than its sources" : undefined;
}

async function build(why: string): Promise<void> {
  detail(why);
  const command = ["run", "-A", "--quiet", join(ROOT, "mkimage", "main.ts"), "image", "--fast"];
  command.push(...extensions.map((name) => `--extension=${name}`));
  await succeeds(runProgram(Deno.execPath(), command, { onLine: detail }));
}

/** Images of Kubernetes, and whether kubectl was pulled. */
interface Found {
  readonly images: ClusterImages;
  readonly kubectl: boolean;
  readonly durationMs: number;
}

async function findImages({ gateway, mirrors: given }: OtherRegistries): Promise<Found> {
  const startMs = performance.now();
  const mirrors = Object.fromEntries(
    Object.entries(given).map(([host, urls]) => [
      host,
      urls.map((url) => asHostSees(url, gateway)),
    ]),
  );
  const options = { mirrors, cache: CACHE, say: detail };
  const [images, pulled] = await Promise.all([
    findClusterImages(options, clusterRecipes(version)),
    isKubectlBuilt().then(async (built) =>
      !built && await pullKubectl(KUBECTL, options, version).then(() => true, () => false)
    ),
  ]);
  return { images, kubectl: pulled, durationMs: performance.now() - startMs };
}

async function isKubectlBuilt(): Promise<boolean> {
  return KUBECTL_COMPONENT.length > 0 && await areBuilt(KUBECTL_COMPONENT, CACHE);
}

/**
 * Builds the missing images and serves all of them. Returns the flags that tell the node where they
 * are.
 */
async function kubernetesFlags(
  { images, kubectl }: Found,
  others: OtherRegistries,
  hasDisks: boolean,
): Promise<string[]> {
  const lock = await readLock();
  const options = { lock, cache: CACHE, say: detail };
  const [reason] = images.toCompile.values();
  if (reason !== undefined) {
    steps.note(`Cannot pull Kubernetes, so it will be compiled instead: ${reason}`);
    steps.note(`To pull it next time, set https_proxy or add ${mirrorFlags(images)}.`);
    const programs = images.rest.flatMap(({ programs }) => componentsOf(programs) ?? []);
    const minutes = compilingMinutes(images, 2);
    const expected = `about ${minutes} to ${2 * minutes} minutes, first time only`;
    await steps.run(`Compiling Kubernetes ${version}`, expected, async () => {
      await setUp(["compile"], show);
      // In one call, so that the progress covers all of them.
      const all = new Set([...programs, ...kubectl ? [] : KUBECTL_COMPONENT]);
      await buildComponents([...all], CACHE, detail);
    });
  }
  const title = `${reason === undefined ? "Preparing" : "Building"} the Kubernetes images`;
  const { patch, disk } = await steps.run(title, "up to 2 minutes", async () => {
    const all = await completeClusterImages({ ...images, toCompile: new Map() }, options);
    if (!kubectl && await isKubectlBuilt()) {
      const [built] = await buildComponents(KUBECTL_COMPONENT, CACHE, detail);
      await installProgram(built!.programs[0]!.path, KUBECTL);
    }
    const registry = await serveBuilt(all, detail);
    return {
      patch: registryPatch(registry, all.map(({ name }) => name), others),
      disk: hasDisks ? await diskTemplate({ ...options, registry, images: all }) : undefined,
    };
  });
  return [
    ...["--config-patch", patch],
    ...disk === undefined ? [] : ["--disk-template", disk],
  ];
}

/** Starts the existing cluster, or creates it if there is none. Returns whether it is new. */
async function create(flags: readonly string[]): Promise<boolean> {
  const run: typeof talosctl = (words, output) =>
    talosctl(words, { onLine: (line) => detail(lastLine = line), ...output });
  if (await startExistingCluster(identifyingFlags, down, run)) return false;
  await succeeds(run(["cluster", "create", ...flags]));
  return true;
}

async function succeeds(exit: Promise<number>): Promise<void> {
  const code = await exit;
  if (code !== 0) throw new ExitError(code);
}

function say(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(`${line}\n`));
}
