/**
 * Tests custom kernel modules, and the binfmt-misc, nfsd, nut-client and xe extensions. The
 * first machine has no disk, so the test appends their layers to the initramfs, as GRUB does.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { stringify } from "yaml";
import { lacksProgram } from "$ffi/testing.ts";
import { layerHeader } from "$lib/bootloader/layers.ts";
import { concatBytes } from "$lib/codec/bytes.ts";
import { cpioPadding } from "$lib/codec/cpio.ts";
import { applyPatch, parsePatch } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { layerFile } from "$lib/image/mod.ts";
import { fetchBusybox } from "../bench/_busybox.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { startDiskNode } from "../support/disk_node.ts";
import { imageWith } from "../support/extended_image.ts";
import { EVENT_MS, type Node, startNode, textOf, until } from "../support/node.ts";
import { secureFirmwareMissing, snakeoilKey } from "../support/secure_firmware.ts";
import { Talosctl } from "../support/talosctl.ts";

const NEEDS = { size: "long", unless: lacksProgram("make", "gcc-12") } as const;
const LAYERS = ["binfmt-misc", "nfsd", "nut-client", "xe"];

const SOURCE = `#include <linux/module.h>
static int number;
module_param(number, int, 0444);
MODULE_DESCRIPTION("Has a parameter");
MODULE_LICENSE("GPL");
`;

/**
 * Removes the module `again`, and loads it twice: first a copy whose last byte hides any signature,
 * and then the file of the image.
 */
const RELOAD = `
  until grep -q Y /sys/module/module/parameters/sig_enforce; do sleep 5; done
  exec > /run/reload.log 2>&1
  module=$(echo /usr/lib/modules/*/extra/again.ko)
  { cat $module; echo; } > /run/again.ko
  rmmod again && echo removed
  echo "copy: $(insmod /run/again.ko 2>&1 && echo loaded)"
  echo "original: $(insmod $module 2>&1 && echo loaded)"`;

/** Starts that script with all capabilities. No service of an extension may have CAP_SYS_MODULE. */
const STARTS_RELOAD = `#include <linux/umh.h>
static char *command[] = { "/usr/bin/busybox", "sh", "-c", ${JSON.stringify(RELOAD)}, NULL };
static int start(void) { return call_usermodehelper(command[0], command, NULL, UMH_WAIT_EXEC); }
module_init(start);
`;

const all = new AsyncDisposableStack();
const ups = { status: "OL", polls: 0 };
let node: Node;

Deno.test.afterAll(() => all.disposeAsync());

const read = (path: string) => textOf(node.machine.read({ path }, { timeoutMs: EVENT_MS }));
const eventually = (check: () => Promise<void>) => until(check, EVENT_MS / 2, node.vm);

/** Builds an image with the modules `early`, `late` and `again`. Returns its directory. */
async function buildImage(directory: string, flags: readonly string[] = []): Promise<string> {
  const build = { from: "source", modules: ["early.ko", "late.ko", "again.ko"] };
  const busybox = { path: "/usr/bin/busybox", from: await fetchBusybox(directory) };
  const files = {
    "own.yaml": stringify({ build, files: [busybox] }),
    "source/Kbuild": "obj-m := early.o late.o again.o\n",
    "source/early.c": SOURCE + STARTS_RELOAD,
    "source/late.c": SOURCE,
    "source/again.c": SOURCE,
  };
  await Deno.mkdir(join(directory, "source"));
  for (const [name, text] of Object.entries(files)) {
    await Deno.writeTextFile(join(directory, name), text);
  }
  return await imageWith(join(directory, "own.yaml"), directory, flags);
}

/** Writes the initramfs of an image with `LAYERS` after it. Returns its path. */
async function initramfsWithLayers(image: string): Promise<string> {
  const initramfs = await Deno.readFile(join(image, "initramfs-amd64.xz"));
  const parts = [initramfs, new Uint8Array(cpioPadding(initramfs.length))];
  for (const name of LAYERS) {
    const source = join(image, layerFile(name));
    const layer = await Deno.readFile(source);
    const header = layerHeader({ name, source, sizeBytes: layer.length });
    parts.push(new TextEncoder().encode(header), layer);
  }
  const path = join(image, "initramfs-with-layers");
  await Deno.writeFile(path, concatBytes(parts));
  return path;
}

/** Starts a server of Network UPS Tools that reports `ups.status`. Returns its port. */
function serveUps(): number {
  const listener = all.use(Deno.listen({ hostname: "127.0.0.1", port: 0 }));
  const answer = (request: string): string => {
    if (request.startsWith("STARTTLS")) return "ERR FEATURE-NOT-CONFIGURED";
    if (!request.startsWith("GET VAR")) return "OK";
    ups.polls++;
    return `VAR ups ups.status "${ups.status}"`;
  };
  // The client waits for each answer, so a chunk is one request.
  const serve = async (connection: Deno.Conn) => {
    for await (const chunk of connection.readable) {
      const line = answer(new TextDecoder().decode(chunk));
      await connection.write(new TextEncoder().encode(`${line}\n`));
    }
  };
  const accept = async () => {
    for await (const connection of listener) serve(connection).catch(() => {});
  };
  accept().catch(() => {});
  return listener.addr.port;
}

function settings(upsPort: number): string {
  const modules = ["late", "binfmt_misc", "nfsd", "xe", "i915"].map((name) => ({ name }));
  const content = `MONITOR ups@10.0.2.2:${upsPort} 1 user password secondary\n` +
    'SHUTDOWNCMD "/sbin/poweroff"\n';
  const configFiles = [{ mountPath: "/usr/local/etc/nut/upsmon.conf", content }];
  return stringify({
    machine: {
      kernel: { modules },
      sysfs: { "module.module.parameters.sig_enforce": "N" },
      extensionServices: { "nut-client": { configFiles } },
    },
  });
}

bootTest("a node loads a custom module at boot, with its kernel arguments", async () => {
  const image = await buildImage(all.use(await tempDir()).path);
  const patch = parsePatch(settings(serveUps()));
  node = all.use(
    await startNode({
      image,
      initrd: await initramfsWithLayers(image),
      // The first one replaces the default argument, which the boot media of this image lack.
      arguments: ["module.sig_enforce=0", "early.number=7", "modprobe.blacklist=late"],
      config: (yaml) => applyPatch(yaml, patch),
    }),
  );
  await node.ready();
  assert.equal(await read("/sys/module/early/parameters/number"), "7\n");
}, { ...NEEDS, startsMachine: true });

bootTest("the modules of binfmt-misc, nfsd and xe load", async () => {
  await eventually(async () => {
    const loaded = await read("/proc/modules");
    for (const name of ["binfmt_misc", "nfsd", "xe"]) {
      assert.match(loaded, RegExp(`^${name} `, "m"));
    }
  });
}, NEEDS);

bootTest("later, root can neither load an unsigned module nor allow that", async () => {
  await using talosctl = await Talosctl.administrator(node);
  await eventually(async () => {
    const problems = await talosctl.print(["get", "problems", "--output", "json"]);
    assert.match(problems, /module late: .*(EKEYREJECTED|Key was rejected)/);
    assert.match(problems, /config\.sysfsRefused/);
  });
  assert.doesNotMatch(await read("/proc/modules"), /^late /m);
  assert.equal(await read("/sys/module/module/parameters/sig_enforce"), "Y\n");
}, NEEDS);

bootTest("a privileged process cannot load a module again after removing it", async () => {
  await eventually(async () => {
    assert.match(await read("/run/reload.log"), /removed[^]*original: .*Key was rejected/);
  });
}, NEEDS);

bootTest("why names the extension that provides a missing module", async () => {
  await using talosctl = await Talosctl.administrator(node);
  await eventually(async () => {
    const { stdout } = await talosctl.run(["why", "--all"]);
    assert.match(stdout.replaceAll(/\s+/g, " "), /module i915: .*the extension i915/);
  });
}, NEEDS);

bootTest("nut-client shuts the node down when its server says so", async () => {
  await eventually(async () => {
    const log = await textOf(
      node.machine.logs({ namespace: "system", id: "ext-nut-client", tailLines: -1 }),
    );
    assert.ok(ups.polls > 0, log);
  });
  ups.status = "FSD OB LB";
  await node.vm.off(EVENT_MS);
  assert.match(await node.vm.console(), /SIGPWR received[^]*shutdown sequence: done/);
}, NEEDS);

bootTest("with Secure Boot, a node loads only the modules that its key has signed", async () => {
  await using directory = await tempDir();
  const { privateKey, certificate } = await snakeoilKey();
  const keyFile = join(directory.path, "key.pem");
  const certificateFile = join(directory.path, "certificate.pem");
  await Deno.writeTextFile(keyFile, privateKey, { mode: 0o600 });
  await Deno.writeTextFile(certificateFile, certificate);
  const flags = ["--secure-boot-key", keyFile, "--secure-boot-cert", certificateFile];
  const image = await buildImage(directory.path, flags);
  await using machine = await startDiskNode(directory.path, {
    image,
    sizeBytes: 3 * 2 ** 30,
    kernelArguments: [],
    secureBoot: true,
  });
  const print = (...args: string[]) => machine.user.print(args);
  assert.match(await print("dmesg"), /Kernel is locked down/);
  // "O" means from outside of Linux. An unsigned module would also have "E".
  assert.equal(await print("read", "/sys/module/early/taint"), "O\n");
  assert.equal(await print("read", "/sys/module/module/parameters/sig_enforce"), "Y\n");
  const reloaded = /removed[^]*copy: .*(Key was rejected|not permitted)[^]*original: loaded/;
  const check = async () => assert.match(await print("read", "/run/reload.log"), reloaded);
  await until(check, EVENT_MS / 2, machine.node.vm, 2_000);
}, {
  size: "long",
  unless: NEEDS.unless ?? await diskSkipReason() ?? await secureFirmwareMissing(),
  startsMachine: true,
});
