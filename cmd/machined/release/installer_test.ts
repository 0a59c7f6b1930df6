/** Tests that pull and verify installer images with a real containerd. */
import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readdir } from "node:fs/promises";
import { relative } from "node:path";
import { Containerd, ociSpec } from "$lib/containerd/mod.ts";
import { FdPoller } from "$ffi/poller.ts";
import { outputPipes } from "../containers/containers.ts";
import {
  containerdSkipReason,
  imageOf,
  serveImage,
  TestContainerd,
} from "../containers/testing.ts";
import { Installer, installerContainer, mountOf, pinnedReference } from "./installer.ts";

const fault = containerdSkipReason();
const SIGNAL = AbortSignal.timeout(600_000);
const encode = (text: string) => new TextEncoder().encode(text);

/** Returns the files of an installer, and their signing key. */
async function installerFiles() {
  const pair = await crypto.subtle.generateKey("Ed25519", true, ["sign", "verify"]);
  const { publicKey, privateKey } = pair as CryptoKeyPair;
  const der = new Uint8Array(await crypto.subtle.exportKey("spki", publicKey));
  const key = `-----BEGIN PUBLIC KEY-----\n${der.toBase64()}\n-----END PUBLIC KEY-----\n`;
  const files: Record<string, Uint8Array<ArrayBuffer>> = {
    "usr/install/amd64/boot.efi": encode("boot"),
    "usr/install/amd64/systemd-bootx64.efi": encode("loader"),
    "usr/install/installer.js": encode("program"),
  };
  const parts = Object.entries(files).map(([path, bytes]) => ({
    name: path.split("/").at(-1),
    sizeBytes: bytes.length,
    sha256: createHash("sha256").update(bytes).digest("hex"),
  }));
  const verity = { rootHash: "0".repeat(64), salt: "", blockSizeBytes: 4096, dataBlocks: 1 };
  const manifest = encode(JSON.stringify({
    schema: 1,
    version: "v2.0.0",
    arch: "amd64",
    layout: "portable",
    kernel: "6.1",
    verity,
    parts,
  }));
  const signature = await crypto.subtle.sign("Ed25519", privateKey, manifest);
  files["usr/install/amd64/manifest.json"] = manifest;
  files["usr/install/amd64/manifest.json.sig"] = new Uint8Array(signature);
  return { files, key };
}

/** Calls `work` with an `Installer` and its own containerd. */
async function withInstaller(
  files: Readonly<Record<string, Uint8Array>>,
  key: string,
  work: (installer: Installer, containerd: Containerd) => Promise<void>,
): Promise<void> {
  await using rig = await TestContainerd.start();
  const registry = serveImage(await imageOf(files));
  await rig.mirror("registry.test", registry.port);
  using containerd = new Containerd(rig.socket, "system");
  try {
    const installer = new Installer({
      containerd,
      images: { hostsDirectory: rig.hosts, architecture: "amd64" },
      pipes: outputPipes(`${rig.directory}/pipes`, new FdPoller()),
      signingKey: () => Promise.resolve(key),
      version: "v1.0.0",
      firmware: () => undefined,
      oldestSafe: () => Promise.resolve("v0.1.0"),
      directory: `${rig.directory}/installer`,
      log: () => {},
    });
    await work(installer, containerd);
  } finally {
    await registry.close();
  }
}

function containerdTest(name: string, fn: () => Promise<void>): void {
  const title = fault === undefined ? name : `${name} (skipped: ${fault})`;
  // The thread of the poller runs until the process exits.
  const noSanitizers = { sanitizeOps: false, sanitizeResources: false };
  Deno.test({ name: title, ignore: fault !== undefined, fn, ...noSanitizers });
}

containerdTest(
  "Installer.fetch() accepts an image that is signed with the trusted key",
  async () => {
    const { files, key } = await installerFiles();
    await withInstaller(files, key, async (installer) => {
      const reference = "registry.test/installer:v1";
      const { digest, ...verified } = await installer.fetch(reference, SIGNAL);
      assert.deepEqual(verified, { reference, version: "v2.0.0" });
      assert.match(digest, /^sha256:[0-9a-f]{64}$/);
    });
  },
);

containerdTest("Installer.fetch() keeps only the signed files, and removes the image", async () => {
  const { files, key } = await installerFiles();
  const licence = { "usr/share/doc/loader/copyright": encode("text") };
  await withInstaller({ ...files, ...licence }, key, async (installer, containerd) => {
    const { digest } = await installer.fetch("registry.test/installer:v1", SIGNAL);
    assert.deepEqual((await containerd.images.list({})).images, []);
    const root = `${installer.deps.directory}/roots/${digest.replace(":", "-")}`;
    const kept = (await readdir(root, { recursive: true, withFileTypes: true }))
      .filter((entry) => !entry.isDirectory())
      .map(({ parentPath, name }) => relative(root, `${parentPath}/${name}`));
    assert.deepEqual(kept.sort(), Object.keys(files).sort());
    await installer.forget();
    await assert.rejects(Deno.stat(root), Deno.errors.NotFound);
  });
});

containerdTest("Installer.run() uses the copied files as root, and no snapshot", async () => {
  const { files, key } = await installerFiles();
  await withInstaller(files, key, async (installer, containerd) => {
    const verified = await installer.fetch("registry.test/installer:v1", SIGNAL);
    // The container may write to all disks, so it must not start.
    containerd.tasks.create = async ({ containerId = "", rootfs }) => {
      const { container } = await containerd.containers.get({ id: containerId });
      const { root } = JSON.parse(new TextDecoder().decode(container?.spec?.value));
      throw new Error(`root ${root.path} with ${rootfs?.length} mounts`);
    };
    const copies = `${installer.deps.directory}/roots/${verified.digest.replace(":", "-")}`;
    await assert.rejects(installer.run(verified, [], SIGNAL), {
      message: `the installer failed: root ${copies} with 0 mounts`,
    });
  });
});

containerdTest("Installer.fetch() refuses a release whose version is not the tag", async () => {
  const { files, key } = await installerFiles();
  await withInstaller(files, key, async (installer) => {
    await assert.rejects(installer.fetch("registry.test/installer:v1.5.0", SIGNAL), {
      name: "UntrustedImageError",
      message: /: it contains v2\.0\.0 instead of v1\.5\.0; /,
    });
  });
});

containerdTest("Installer.fetch() pulls the name that pinnedReference() returns", async () => {
  const { files, key } = await installerFiles();
  await withInstaller(files, key, async (installer) => {
    const verified = await installer.fetch("registry.test/installer:v1", SIGNAL);
    // The registry does not have this tag.
    const pinned = pinnedReference({ ...verified, reference: "registry.test/installer:v2.0.0" });
    assert.equal((await installer.fetch(pinned, SIGNAL)).digest, verified.digest);
  });
});

containerdTest(
  "Installer.fetch() refuses a modified or missing image with the reason, and keeps no image",
  async () => {
    const { files, key } = await installerFiles();
    const changed = { ...files, "usr/install/installer.js": encode("Program") };
    await withInstaller(changed, key, async (installer, containerd) => {
      await assert.rejects(installer.fetch("registry.test/installer:v1", SIGNAL), {
        message: 'Cannot use installer image "registry.test/installer:v1": the release is ' +
          "corrupt: installer.js does not match its signed SHA-256",
      });
      await assert.rejects(
        installer.fetch("registry.test/installer:missing", SIGNAL),
        /^Error: Cannot use installer image "registry\.test\/installer:missing": Cannot pull/,
      );
      assert.deepEqual((await containerd.images.list({})).images, []);
    });
  },
);

Deno.test("mountOf() uses a read-only bind mount for one layer, and an overlay for several", () => {
  const bind = { type: "bind", source: "/a/fs", options: ["ro", "rbind"] };
  assert.deepEqual(mountOf(bind, "/view"), {
    source: "/a/fs",
    target: "/view",
    type: "",
    flags: 4096 | 4 | 2,
    data: "",
  });
  const overlay = { type: "overlay", source: "overlay", options: ["index=off", "lowerdir=/a:/b"] };
  assert.deepEqual(mountOf(overlay, "/view"), {
    source: "overlay",
    target: "/view",
    type: "overlay",
    flags: 1 | 4 | 2,
    data: "index=off,lowerdir=/a:/b",
  });
});

Deno.test("installerContainer() has only CAP_SYS_ADMIN and block devices, and uses the binaries of the node", () => {
  const container = installerContainer(["install", "--disk", "/dev/vda"]);
  assert.deepEqual(container.capabilities, ["CAP_SYS_ADMIN"]);
  assert.equal(container.privileged, undefined);
  const covered = container.mounts?.map(({ destination }) => destination) ?? [];
  for (const path of ["/usr/bin", "/usr/sbin", "/usr/lib", "/lib", "/lib64", "/etc"]) {
    assert.ok(covered.includes(path), path);
  }
  const spec = ociSpec(container, { env: [], cwd: "/" }) as {
    process: { args: string[]; env: string[]; noNewPrivileges: boolean };
    linux: { resources: { devices: unknown[] } };
  };
  assert.equal(spec.process.args.includes("/usr/install/installer.js"), true);
  assert.equal(spec.process.noNewPrivileges, true);
  assert.deepEqual(spec.linux.resources.devices, [
    { allow: false, access: "rwm" },
    { allow: true, type: "b", access: "rw" },
  ]);
});
