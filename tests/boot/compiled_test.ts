/**
 * Tests a compiled node from its installation to an upgrade. For the tests that apply to both
 * layouts, see `deno task test --compiled`.
 */
// @size long
import assert from "node:assert/strict";
import { basename, join } from "node:path";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import { installerCommand, type Layout, NODE_FILES, roleCommand } from "$lib/role/mod.ts";
import { buildStamp, bundle, bundleNode, bundleTalosctl } from "../../mkimage/bundle.ts";
import { ROOTFS_LIMIT_BYTES } from "../../mkimage/compiled_image.ts";
import { compileTalosctl, customCompiler } from "../../mkimage/compiler.ts";
import { hashFile, Tree } from "../../mkimage/files.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { verifyImage } from "../../mkimage/verify.ts";
import { missingDenort } from "../support/built_image.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { BOOTED, type DiskNode, startDiskNode } from "../support/disk_node.ts";
import { REPOSITORY } from "../support/installers.ts";
import { bootstrap, clusterTest, untilHealthy } from "../support/kubernetes.ts";
import { startNetbootCluster } from "../support/netboot_cluster.ts";
import { BOOT_MS, builtManifest, DIST, EVENT_MS, until, UPGRADE_MS } from "../support/node.ts";
import { assertPermanent } from "../support/upgraded.ts";
import { respondingPods, untilWorkloadReady, WORKLOAD } from "../support/workload.ts";

const needsRoot = Deno.uid() === 0 ? undefined : "needs root";
const unless = missingDenort ?? needsRoot ?? await diskSkipReason();
const LONG = { size: "long", unless } as const;

let scratch: TempDir;
let image: string;
/** The unpacked root filesystem. */
let root: Tree;

Deno.test.afterAll(async () => await scratch?.[Symbol.asyncDispose]());

const newDirectory = () => Deno.makeTempDir({ dir: scratch.path });

async function buildCompiled(): Promise<string> {
  const output = await newDirectory();
  await run(Deno.execPath(), ["task", "image", "--compiled", "--output", output], { cwd: ROOT });
  return output;
}

bootTest("a compiled image has one program instead of Deno and the bundles", async () => {
  scratch = await tempDir();
  image = await buildCompiled();
  const { layout, initramfs } = await verifyImage(image, undefined, () => {});
  assert.equal(layout, "compiled");
  assert.ok((await Deno.stat(join(image, "rootfs.sqsh"))).size < ROOTFS_LIMIT_BYTES);
  root = new Tree(join(scratch.path, "root"));
  await run("unsquashfs", ["-no-xattrs", "-d", root.root, join(image, "rootfs.sqsh")]);
  await Deno.stat(root.host(NODE_FILES.compiled));
  for (const path of [NODE_FILES.runtime, NODE_FILES.bundle]) {
    await assert.rejects(Deno.stat(root.host(path)), Deno.errors.NotFound);
    assert.ok(!initramfs.some(({ name }) => name === path), path);
  }
}, { ...LONG, startsMachine: true });

bootTest("a second build has the same root filesystem", async () => {
  const again = join(await buildCompiled(), "rootfs.sqsh");
  assert.deepEqual(await hashFile(again), await hashFile(join(image, "rootfs.sqsh")));
}, LONG);

bootTest("the code cache of machined has all its files and no other role's", async () => {
  const { env } = roleCommand("machined", [], "compiled");
  const cache = await Deno.readTextFile(
    root.host(`${env["TMPDIR"]}/deno-compile-talos-node.cache`),
  );
  const names = cache.matchAll(/(?<=deno-compile-talos-node\/)[\w.-]+\.js/g).map(([name]) => name);
  const files = await bundleNode(await newDirectory(), await buildStamp(), ["machined"]);
  assert.deepEqual(new Set(names), new Set(files.map((file) => basename(file))));
}, LONG);

bootTest("the compiled program runs an installer, but no other script", async () => {
  await root.symlink("/proc/self/exe", NODE_FILES.compiled);
  await root.write(NODE_FILES.installer, "");
  const installer = root.host(NODE_FILES.installer);
  await bundle(join(ROOT, "cmd", "installer", "main.ts"), installer, await buildStamp());
  const { path, args } = installerCommand(["install", "--disk", "absent"], "compiled");
  const command = new Deno.Command("chroot", { args: [root.root, path, ...args] });
  const stdout = new TextDecoder().decode((await command.output()).stdout);
  assert.match(stdout, /^Cannot install: --disk must .* not "absent"/);
  const other = run("chroot", [root.root, NODE_FILES.compiled, "run", NODE_FILES.installer]);
  await assert.rejects(other, { stderr: /Cannot start "run"/ });
}, LONG);

interface Booted {
  readonly tag: string;
  readonly slot: "A" | "B";
  readonly layout: Layout;
}

/** Waits for the end of a boot after the console offset `from`, and checks what has booted. */
async function assertBoots(machine: DiskNode, from: number, { tag, slot, layout }: Booted) {
  const { node, user } = machine;
  await node.vm.until(BOOTED, UPGRADE_MS, from);
  await until(() => assertPermanent(machine, tag, slot), EVENT_MS, node.vm, 2_000);
  const { messages: [own] } = await node.machine.version({}, { timeoutMs: EVENT_MS });
  assert.ok(own?.version?.goVersion.endsWith(`(${layout})`), own?.version?.goVersion);
  assert.equal(await user.print(["read", "/proc/sys/kernel/hostname"]), "kept\n");
}

bootTest("a node upgrades from portable to compiled and back, and rolls each back", async () => {
  const { layout, version } = await builtManifest();
  assert.equal(layout, "portable");
  const directory = await newDirectory();
  await using machine = await startDiskNode(directory, {
    sizeBytes: 3 * 2 ** 30,
    kernelArguments: [`talos.upgrade.trial=${BOOT_MS / 1000}`],
  });
  for (const [tag, source] of [["v0.6.1", image], ["v0.6.2", DIST]] as const) {
    machine.images[tag] = await renamedInstaller(tag, join(directory, tag), undefined, source);
  }
  const upgrade = (tag: string) => ["upgrade", "--wait=false", "--image", `${REPOSITORY}:${tag}`];
  const compiled = { tag: "v0.6.1", slot: "B", layout: "compiled" } as const;
  const steps = [
    [upgrade("v0.6.1"), compiled],
    [["rollback", "--wait=false"], { tag: version, slot: "A", layout: "portable" }],
    [upgrade("v0.6.1"), compiled],
    [upgrade("v0.6.2"), { tag: "v0.6.2", slot: "A", layout: "portable" }],
    [["rollback", "--wait=false"], compiled],
  ] as const;
  for (const [command, booted] of steps) {
    const from = await machine.consoleOffset();
    await machine.user.print(command);
    await assertBoots(machine, from, booted);
  }
}, LONG);

async function compiledTalosctl(): Promise<string> {
  const directory = await newDirectory();
  const script = join(directory, "talosctl.js");
  const program = join(directory, "talosctl");
  await bundleTalosctl(script, await buildStamp());
  const compiler = await customCompiler(Deno.env.get("DENORT_BIN")!, directory);
  await compileTalosctl(compiler, script, program);
  return program;
}

clusterTest("a node boots over the network, installs itself and runs a Deployment", async () => {
  await using cluster = await startNetbootCluster(image, await newDirectory());
  const { talosctl, kubectl } = cluster;
  await talosctl.useEmptyRoot(await compiledTalosctl());
  await bootstrap(cluster);
  await untilHealthy(cluster);
  assert.equal((await talosctl.print(["version"])).match(/\(compiled\)/g)?.length, 2);
  assert.match(await talosctl.print(["read", "/proc/mounts"]), /^\/dev\/dm-0 \/ squashfs ro,/m);
  assert.match(await talosctl.print(["get", "upgradestatus"]), / A +permanent/);
  for (const object of WORKLOAD) await kubectl.apply(object);
  await untilWorkloadReady(cluster);
  await cluster.until(async () => assert.equal((await respondingPods(cluster, "web")).length, 2));
}, LONG);
