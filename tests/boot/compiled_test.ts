/**
 * Tests a compiled image, as far as the old runtime of `oldCompiler` allows. apid and trustd do not
 * run on it, so the test calls the socket of machined.
 */
// @size long
import assert from "node:assert/strict";
import { basename, join } from "node:path";
import { createClient } from "@connectrpc/connect";
import { originHeaders } from "$lib/access/mod.ts";
import { type TempDir, tempDir } from "$lib/files/mod.ts";
import { unixTransport } from "$lib/grpc/mod.ts";
import { installerCommand, NODE_FILES } from "$lib/role/mod.ts";
import { SOCKETS } from "$lib/role/paths.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { buildStamp, bundle, bundleNode } from "../../mkimage/bundle.ts";
import { keepIfGood } from "../../mkimage/compiled_image.ts";
import { compileNode, type Compiler } from "../../mkimage/compiler.ts";
import { hashFile, Tree } from "../../mkimage/files.ts";
import { buildImage } from "../../mkimage/image.ts";
import { developmentKeys } from "../../mkimage/keys.ts";
import { readLock } from "../../mkimage/lock.ts";
import { CACHE, KEY_DIR, ROOT } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { verifyImage } from "../../mkimage/verify.ts";
import { ContainerCluster, containerTest, eventually } from "../cluster/containers.ts";
import { oldCompiler } from "../image/old_compiler.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { clusterTest } from "../support/kubernetes.ts";
import { BOOT_MS, EVENT_MS, startNode } from "../support/node.ts";

const LONG = { size: "long" } as const;
const CONTAINER = { ...LONG, kubernetes: false };

let scratch: TempDir;
let compiler: Compiler;
let image: string;
let bundles: string[];
/** The unpacked root filesystem. */
let root: Tree;

Deno.test.afterAll(async () => await scratch?.[Symbol.asyncDispose]());

const newDirectory = () => Deno.makeTempDir({ dir: scratch.path });

bootTest("a compiled image has one program instead of Deno and the bundles", async () => {
  scratch = await tempDir();
  compiler = await oldCompiler(await newDirectory());
  image = await newDirectory();
  const stamp = await buildStamp();
  bundles = await bundleNode(join(image, "node"), stamp);
  await buildImage({
    flavor: "metal",
    bundles,
    stamp,
    compiler,
    epochSeconds: 0,
    cache: CACHE,
    output: image,
    lock: await readLock(),
    privateKey: (await developmentKeys(KEY_DIR)).privateKey,
    say: () => {},
  });
  const { layout, initramfs } = await verifyImage(image, undefined, () => {});
  assert.equal(layout, "compiled");
  root = new Tree(join(scratch.path, "root"));
  await run("unsquashfs", ["-no-xattrs", "-d", root.root, join(image, "rootfs.sqsh")]);
  await Deno.stat(root.host(NODE_FILES.compiled));
  for (const path of [NODE_FILES.runtime, NODE_FILES.bundle]) {
    await assert.rejects(Deno.stat(root.host(path)), Deno.errors.NotFound);
    assert.ok(!initramfs.some(({ name }) => name === path), path);
  }
}, { ...LONG, startsMachine: true });

bootTest("compileNode() makes the same program in another directory", async () => {
  const directory = await newDirectory();
  const copies = bundles.map((file) => join(directory, basename(file)));
  for (const [at, file] of bundles.entries()) await Deno.copyFile(file, copies[at]!);
  const program = join(await newDirectory(), basename(NODE_FILES.compiled));
  await compileNode(compiler, copies, program);
  assert.deepEqual(await hashFile(program), await hashFile(root.host(NODE_FILES.compiled)));
}, LONG);

containerTest("the compiled program runs an installer, but no other script", async () => {
  await root.symlink("/proc/self/exe", NODE_FILES.compiled);
  await root.write(NODE_FILES.installer, "");
  const installer = root.host(NODE_FILES.installer);
  await bundle(join(ROOT, "cmd", "installer", "main.ts"), installer, await buildStamp());
  const command = installerCommand(["install", "--disk", "absent"], "compiled");
  const { stdout } = await new Deno.Command("chroot", { args: [root.root, ...command] }).output();
  assert.match(new TextDecoder().decode(stdout), /^Cannot install: --disk must .* not "absent"/);
  const other = run("chroot", [root.root, NODE_FILES.compiled, "run", NODE_FILES.installer]);
  await assert.rejects(other, { stderr: /Cannot start "run"/ });
}, CONTAINER);

containerTest("compiled machined starts networkd, and responds on its socket", async () => {
  const flags = ["--initrd-path", join(image, "initramfs-amd64.xz"), "--wait=false"];
  await using cluster = await ContainerCluster.create({ kubernetes: false, flags });
  const headers = originHeaders({ roles: ["os:admin"], address: "::1", fingerprint: "" });
  await eventually(async () => {
    const [program = "", ...args] = await cluster.containers.runc("state", cluster.names[0]!);
    const { pid } = JSON.parse(await run(program, args));
    // That PID is valid only in the namespace of the cluster, whose /proc is found through this.
    const proc = `/proc/${(await cluster.containers.process())!.pid}/root/proc`;
    const transport = unixTransport(`${proc}/${pid}/root${SOCKETS.machined}`);
    try {
      const machine = createClient(MachineService, transport);
      const { messages: [own] } = await machine.version({}, { headers });
      assert.equal(own?.version?.goVersion, `deno${compiler.version} (compiled)`);
      const { messages: [all] } = await machine.processes({}, { headers });
      const ours = all!.processes.filter(({ executable }) => executable === NODE_FILES.compiled);
      const names = ours.map(({ command }) => command);
      assert.ok(names.includes("machined") && names.includes("networkd"), names.join());
    } finally {
      transport.close();
    }
  }, EVENT_MS);
}, CONTAINER);

clusterTest("keepIfGood() refuses an image whose node does not become Ready", async () => {
  const output = await newDirectory();
  const { privateKey } = await developmentKeys(KEY_DIR);
  const options = { privateKey, cache: CACHE, say() {}, limitSeconds: 60 };
  await assert.rejects(keepIfGood(image, output, options), /it did not become Ready: .*console/);
  assert.deepEqual(await Array.fromAsync(Deno.readDir(output)), []);
}, LONG);

bootTest("in QEMU, compiled init starts machined, which loads its configuration", async () => {
  await using node = await startNode({ image });
  await node.vm.until(/initialize sequence: done/, BOOT_MS);
  await node.vm.until(/service\[timed\]\(Running\)/, EVENT_MS);
}, LONG);
