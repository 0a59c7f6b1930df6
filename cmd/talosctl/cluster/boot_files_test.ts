import assert from "node:assert/strict";
import { join } from "node:path";
import {
  createSecrets,
  encodeConfig,
  generateConfig,
  type GenerateInput,
} from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import {
  type Boot,
  checkDisk,
  checkSource,
  qemuBoot,
  servedFiles,
  usableTemplate,
} from "./boot.ts";

const NODES = [{ name: "c-master-1" }, { name: "c-worker-1" }];
const configFile = (name: string) => `/state/${name}/config.yaml`;

async function inDirectory(work: (directory: string) => Promise<void>): Promise<void> {
  await using directory = await tempDir("boot-files-test-");
  await work(directory.path);
}

Deno.test("checkSource() says how to build a missing file and which flag names it", async () => {
  for (
    const [source, message] of [
      [
        { kind: "kernel", kernel: "no/k", initrd: "no/i" },
        'Cannot find the kernel "no/k": build the image with "deno task image" or set --vmlinuz-path',
      ],
      [
        { kind: "iso", path: "no/cd" },
        'Cannot find the CD "no/cd": build it with "deno task iso" or set --iso-path',
      ],
      [
        { kind: "pxe", directory: "no" },
        'Cannot find the iPXE script "no/boot.ipxe": build it with "deno task pxe" or set --pxe',
      ],
    ] as const
  ) await assert.rejects(checkSource(source), { message });
});

Deno.test("checkDisk() requires space for an installation and for the whole image", async () => {
  await inDirectory(async (directory) => {
    const path = join(directory, "disk");
    const disk: Boot = {
      source: { kind: "disk", path },
      configDelivery: "api",
      uefi: true,
      bootloader: true,
    };
    const check = (diskMib: number, boot = disk) => checkDisk({ boot, diskMib });
    await Deno.writeFile(path, new Uint8Array());
    await Deno.truncate(path, 2000 * 2 ** 20);
    await check(2000);
    await assert.rejects(check(1999), {
      message: `Cannot copy "${path}" to a 1999 MiB disk: set --disk to 2000 or more`,
    });
    await assert.rejects(check(1000), {
      message: "Cannot install to a 1000 MiB disk: set --disk to 1024 or more",
    });
    await check(100, { ...disk, source: { kind: "iso", path }, bootloader: false });
    await Deno.writeFile(path, new Uint8Array([0xfd, 0x37, 0x7a, 0x58, 0x5a, 0]));
    await assert.rejects(check(2000), {
      message: `Cannot use --disk-image-path "${path}": it is compressed: unpack it with ` +
        '"xz --decompress --keep" first',
    });
  });
});

Deno.test("servedFiles() returns one configuration per machine, behind a secret path", async () => {
  const source = { kind: "kernel", kernel: "k", initrd: "i" } as const;
  const boot = { source, configDelivery: "url" } as const;
  const { files, firstPath } = await servedFiles(boot, NODES, configFile);
  for (const { name } of NODES) {
    assert.match(firstPath(name), /^\/[0-9a-f-]{36}\/config\.yaml$/);
    assert.equal(files[firstPath(name)], configFile(name));
  }
  assert.equal(new Set(Object.keys(files)).size, 2);
});

Deno.test("servedFiles() returns nothing for a kernel whose machine gets its configuration by API", async () => {
  const source = { kind: "kernel", kernel: "k", initrd: "i" } as const;
  for (const configDelivery of ["api", "manual"] as const) {
    const boot = { source, configDelivery };
    const { files, firstPath } = await servedFiles(boot, NODES, configFile);
    assert.deepEqual([files, firstPath("c-master-1")], [{}, ""]);
  }
});

Deno.test("servedFiles() returns the files for iPXE, without a configuration", async () => {
  await inDirectory(async (directory) => {
    for (const name of ["boot.ipxe", "vmlinuz-amd64", "two words"]) {
      await Deno.writeTextFile(join(directory, name), "");
    }
    const source = { kind: "pxe", directory } as const;
    const boot = { source, configDelivery: "api" } as const;
    const { files, firstPath } = await servedFiles(boot, NODES, configFile);
    assert.deepEqual(files, {
      "/pxe/boot.ipxe": join(directory, "boot.ipxe"),
      "/pxe/vmlinuz-amd64": join(directory, "vmlinuz-amd64"),
    });
    assert.equal(firstPath("c-master-1"), "/pxe/boot.ipxe");
  });
});

Deno.test("qemuBoot() passes a command line to the kernel, and a script to iPXE", () => {
  const at = { url: "http://10.0.2.2:1/x", cmdline: "a b" };
  const kernel = { kind: "kernel", kernel: "/k", initrd: "/i" } as const;
  assert.deepEqual(qemuBoot(kernel, at), { ...kernel, cmdline: "a b" });
  assert.deepEqual(qemuBoot({ kind: "pxe", directory: "/p" }, at), {
    kind: "pxe",
    script: at.url,
  });
  assert.deepEqual(qemuBoot({ kind: "disk", path: "/d" }, at), { kind: "disk", image: "/d" });
});

Deno.test("usableTemplate() returns the template only if the machines can use it for /var unchanged", async () => {
  await inDirectory(async (directory) => {
    const diskTemplate = join(directory, "template.raw");
    await Deno.writeFile(diskTemplate, new Uint8Array());
    await Deno.truncate(diskTemplate, 100 * 2 ** 20);
    const boot: Boot = {
      source: { kind: "kernel", kernel: "k", initrd: "i" },
      configDelivery: "url",
      uefi: false,
      bootloader: false,
    };
    const options = { boot, diskMib: 100, diskTemplate };
    const secrets = await createSecrets({ now: new Date() });
    const configs = (more: Partial<GenerateInput> = {}) => {
      const input = { clusterName: "c", endpoint: "https://127.0.0.1:6443", secrets, ...more };
      return new Map([["c-master-1", encodeConfig(generateConfig("controlplane", input))]]);
    };
    const use = (more: Partial<typeof options> = {}) =>
      usableTemplate({ ...options, ...more }, configs());
    assert.equal(await use(), diskTemplate);
    const ephemeral = { provider: "luks2", keys: [{ nodeID: {}, slot: 0 }] };
    const encrypted = configs({ systemDiskEncryption: { ephemeral } });
    assert.equal(await usableTemplate(options, encrypted), undefined);
    assert.equal(await use({ diskMib: 99 }), undefined);
    assert.equal(await use({ diskTemplate: join(directory, "missing.raw") }), undefined);
    assert.equal(await use({ boot: { ...boot, bootloader: true } }), undefined);
    assert.equal(await use({ boot: { ...boot, configDelivery: "manual" } }), undefined);
  });
});
