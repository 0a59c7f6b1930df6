import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { copyRelease, verifyRelease, versionFault } from "./verify.ts";

/** The files of an installer image, signed with a new key. */
class Image implements AsyncDisposable {
  private constructor(readonly root: string, readonly pair: CryptoKeyPair, readonly key: string) {}

  static async make(): Promise<Image> {
    const root = await Deno.realPath(await Deno.makeTempDir({ prefix: "installer-image-" }));
    const pair = await crypto.subtle.generateKey("Ed25519", true, ["sign", "verify"]);
    const image = new Image(root, pair as CryptoKeyPair, await pemOf(pair as CryptoKeyPair));
    await Deno.mkdir(image.path("amd64"), { recursive: true });
    await image.write("amd64/boot.efi", "boot");
    await image.write("amd64/systemd-bootx64.efi", "loader");
    await image.write("installer.js", "program");
    await image.sign();
    return image;
  }

  path(name: string): string {
    return join(this.root, "usr/install", name);
  }

  write(name: string, text: string): Promise<void> {
    return Deno.writeTextFile(this.path(name), text);
  }

  /** Writes a signed manifest of the files, with these changes. */
  async sign(
    change: {
      boards?: string[];
      arch?: string;
      version?: string;
      parts?: (names: string[]) => string[];
    } = {},
    directory = "amd64",
  ): Promise<void> {
    const names = ["amd64/boot.efi", "amd64/systemd-bootx64.efi", "installer.js"];
    const parts = (change.parts?.(names) ?? names).map((name) => {
      const bytes = Deno.readFileSync(this.path(name));
      const sha256 = createHash("sha256").update(bytes).digest("hex");
      return { name: name.replace("amd64/", ""), sizeBytes: bytes.length, sha256 };
    });
    const verity = { rootHash: "0".repeat(64), salt: "", blockSizeBytes: 4096, dataBlocks: 1 };
    // The manifest also lists the contents of the boot program.
    const inside = { name: "rootfs.sqsh", sizeBytes: 1, sha256: "0".repeat(64) };
    const manifest = new TextEncoder().encode(JSON.stringify({
      schema: 1,
      version: change.version ?? "v2",
      arch: change.arch ?? "amd64",
      layout: "portable",
      kernel: "6.1",
      boards: change.boards,
      verity,
      parts: [...parts, inside],
    }));
    const signature = await crypto.subtle.sign("Ed25519", this.pair.privateKey, manifest);
    await Deno.writeFile(this.path(`${directory}/manifest.json`), manifest);
    await Deno.writeFile(this.path(`${directory}/manifest.json.sig`), new Uint8Array(signature));
  }

  verify(key = this.key) {
    return verifyRelease(this.root, { key, architecture: "amd64" });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.root, { recursive: true });
  }
}

async function pemOf({ publicKey }: CryptoKeyPair): Promise<string> {
  const der = new Uint8Array(await crypto.subtle.exportKey("spki", publicKey));
  return `-----BEGIN PUBLIC KEY-----\n${der.toBase64()}\n-----END PUBLIC KEY-----\n`;
}

Deno.test("verifyRelease() refuses a release without GRUB on a machine with a BIOS", async () => {
  await using image = await Image.make();
  const verify = () =>
    verifyRelease(image.root, { key: image.key, architecture: "amd64", bios: true });
  await assert.rejects(verify, /grub-i386-pc\.img/);
  await image.write("amd64/grub-i386-pc.img", "GRUB");
  await image.sign({ parts: (names) => [...names, "amd64/grub-i386-pc.img"] });
  await verify();
  await Deno.remove(image.path("amd64/grub-i386-pc.img"));
  await assert.rejects(verify, /grub-i386-pc\.img is missing/);
});

Deno.test("verifyRelease() refuses a release without the board or its files", async () => {
  await using image = await Image.make();
  const verify = (board: string) =>
    verifyRelease(image.root, { key: image.key, architecture: "amd64", board });
  await assert.rejects(verify("rpi_4"), /release v2 cannot run on the board rpi_4; /);
  const files = ["amd64/grubaa64.efi", "amd64/rpi_4-start4.elf"];
  for (const name of files) await image.write(name, name);
  await image.sign({ boards: ["rpi_4"], parts: (names) => [...names, ...files] });
  await verify("rpi_4");
  await assert.rejects(verify("rock64"), /on the board rock64 \(supported boards: rpi_4\); /);
  for (const name of files.toReversed()) {
    await Deno.remove(image.path(name));
    await assert.rejects(verify("rpi_4"), RegExp(`${name.slice("amd64/".length)} is missing`));
  }
});

Deno.test("verifyRelease() accepts a release with signed files", async () => {
  await using image = await Image.make();
  assert.equal((await image.verify()).version, "v2");
});

const REFUSALS: readonly {
  readonly name: string;
  readonly corrupt: (image: Image) => Promise<void>;
  readonly message: RegExp;
}[] = [
  {
    name: "an image without releases",
    corrupt: (image) => Deno.remove(join(image.root, "usr"), { recursive: true }),
    message: /^it is not an installer: it does not contain \/usr\/install$/,
  },
  {
    name: "a release of another architecture",
    corrupt: (image) => Deno.rename(image.path("amd64"), image.path("arm64")),
    message: /^the release is for arm64, but this machine is amd64$/,
  },
  {
    name: "a manifest of another architecture",
    corrupt: (image) => image.sign({ arch: "arm64" }),
    message: /^the release is for arm64, but this machine is amd64$/,
  },
  {
    name: "a release that is not signed",
    corrupt: (image) => Deno.remove(image.path("amd64/manifest.json.sig")),
    message: /^the release is not signed: manifest\.json\.sig is missing$/,
  },
  {
    name: "a manifest that was changed after it was signed",
    corrupt: async (image) => {
      const text = await Deno.readTextFile(image.path("amd64/manifest.json"));
      await image.write("amd64/manifest.json", text.replace("v2", "v3"));
    },
    message:
      /^the release is not trusted: .*; this machine only accepts .* SHA-256 [0-9a-f]{64}; use /,
  },
  {
    name: "a boot program with one changed byte",
    corrupt: (image) => image.write("amd64/boot.efi", "bood"),
    message: /^the release is corrupt: boot\.efi does not match its signed SHA-256$/,
  },
  {
    name: "a truncated boot program",
    corrupt: (image) => image.write("amd64/boot.efi", "boo"),
    message: /^the release is corrupt: boot\.efi is 3 bytes, expected 4$/,
  },
  {
    name: "an installer that was replaced",
    corrupt: (image) => image.write("installer.js", "Program"),
    message: /^the release is corrupt: installer\.js does not match its signed SHA-256/,
  },
  {
    name: "an installer that the signed manifest does not list",
    corrupt: (image) => image.sign({ parts: (names) => names.filter((n) => n !== "installer.js") }),
    message: /"installer\.js".*does not list it$/,
  },
  {
    name: "a missing boot program",
    corrupt: (image) => Deno.remove(image.path("amd64/boot.efi")),
    message: /^the release is incomplete: boot\.efi is missing$/,
  },
  {
    name: "a symbolic link instead of a file",
    async corrupt(image) {
      await Deno.rename(image.path("installer.js"), image.path("other.js"));
      await Deno.symlink("other.js", image.path("installer.js"));
    },
    message: /^the release is incomplete: installer\.js is missing$/,
  },
  {
    name: "a symbolic link instead of the release's directory",
    async corrupt(image) {
      await Deno.rename(image.path("amd64"), image.path("other"));
      await Deno.symlink("other", image.path("amd64"));
    },
    message: /^the release is for other, but this machine is amd64$/,
  },
  {
    name: "a symbolic link at a mount point of the container",
    corrupt: (image) => Deno.symlink("/lib/node/../../x", join(image.root, "usr/bin")),
    message: /^it contains "\/usr\/bin", which is not signed; /,
  },
  {
    name: "a symbolic link instead of an optional part",
    corrupt: (image) => Deno.symlink("/dev/vda", image.path("amd64/rootfs.sqsh")),
    message: /^it contains "\/usr\/install\/amd64\/rootfs.sqsh", which is not signed; /,
  },
  {
    name: "a symbolic link among the licence texts",
    async corrupt(image) {
      await Deno.mkdir(join(image.root, "usr/share/doc"), { recursive: true });
      await Deno.symlink("/", join(image.root, "usr/share/doc/link"));
    },
    message: /^it contains "\/usr\/share\/doc\/link", which is not signed; /,
  },
  {
    name: "another file beside the installer",
    corrupt: (image) => image.write("package.json", "{}"),
    message: /^it contains "\/usr\/install\/package\.json", which is not signed; /,
  },
];

for (const { name, corrupt, message } of REFUSALS) {
  Deno.test(`verifyRelease() refuses ${name}`, async () => {
    await using image = await Image.make();
    await corrupt(image);
    await assert.rejects(image.verify(), (error: Error) => {
      assert.match(error.message, message);
      return true;
    });
  });
}

Deno.test("verifyRelease() refuses a release signed with another key, and names the required one", async () => {
  await using image = await Image.make();
  await using other = await Image.make();
  const der = new Uint8Array(await crypto.subtle.exportKey("spki", other.pair.publicKey));
  const hash = createHash("sha256").update(der).digest("hex");
  await assert.rejects(
    image.verify(other.key),
    new RegExp(
      "signature does not match this image's signing key; this machine only accepts releases " +
        `signed by the key with fingerprint SHA-256 ${hash}; use an installer .* --previous-key$`,
    ),
  );
});

Deno.test("verifyRelease() refuses releases that are older than oldestSafe, or have no version", async () => {
  await using image = await Image.make();
  const expectation = { key: image.key, architecture: "amd64", oldestSafe: "v0.3.2" };
  for (const version of ["v0.3.2", "v0.3.3-beta.1", "v1.0.0"]) {
    await image.sign({ version });
    assert.equal((await verifyRelease(image.root, expectation)).version, version);
  }
  for (const version of ["v0.3.1", "v0.3.2-beta.1", "dev"]) {
    await image.sign({ version });
    await assert.rejects(verifyRelease(image.root, expectation), {
      message: `release ${version} has known security vulnerabilities; install v0.3.2 or newer`,
    });
  }
});

Deno.test("versionFault() accepts an older release only by its own tag or by a digest", () => {
  const fault = (name: string, signed: string) => versionFault(`r.test/i${name}`, signed, "v0.3.0");
  const digest = `@sha256:${"0".repeat(64)}`;
  for (const name of [":v0.2.0", ":0.2.0", digest, `:latest${digest}`]) {
    assert.equal(fault(name, "v0.2.0"), undefined, name);
  }
  for (const name of ["", ":latest", ":v0.4"]) {
    assert.match(fault(name, "v0.2.0")!, /^it contains v0.2.0, which is older than the running/);
    assert.equal(fault(name, "v0.3.0"), undefined, name);
  }
  for (const name of [":v0.4.0", `:v0.4.0${digest}`]) {
    assert.match(fault(name, "v0.3.0")!, /^it contains v0.3.0 instead of v0.4.0; /);
  }
});

Deno.test("verifyRelease() refuses an unsigned boot program only when Secure Boot is enabled", async () => {
  await using image = await Image.make();
  const firmware = { certificates: [], hashes: [] };
  const expectation = { key: image.key, architecture: "amd64" };
  await assert.rejects(
    verifyRelease(image.root, { ...expectation, firmware }),
    /not an EFI program/,
  );
  await image.write("amd64/boot.efi", UNSIGNED);
  await image.sign();
  await assert.rejects(
    verifyRelease(image.root, { ...expectation, firmware }),
    /^Error: its boot\.efi cannot boot with Secure Boot: it is not signed, but .* trusts no certificate/,
  );
  await verifyRelease(image.root, expectation);
});

Deno.test("verifyRelease() refuses the signed arguments of another platform", async () => {
  await using image = await Image.make();
  // One section of 32 bytes at offset 256, after an empty optional header.
  const headers = `${UNSIGNED.slice(0, 0x46)}\x01${"\0".repeat(17)}`;
  const section = `.cmdline${"\0".repeat(8)}\x20\0\0\0\0\x01\0\0`;
  const content = "quiet talos.platform=aws".padEnd(64, "\0");
  await image.write("amd64/boot.efi", (headers + section).padEnd(256, "\0") + content);
  await image.sign();
  const expectation = { key: image.key, architecture: "amd64" };
  const firmware = { certificates: [], hashes: [] };
  const verify = (platform: string) =>
    verifyRelease(image.root, { ...expectation, firmware, platform });
  await assert.rejects(verify("gcp"), /for the platform aws, .* installer --platform gcp$/);
  await assert.rejects(verify("aws"), /it is not signed/);
  await verifyRelease(image.root, { ...expectation, platform: "gcp" });
});

/** The headers of an unsigned EFI program. */
const UNSIGNED = `MZ${"\0".repeat(0x3a)}\x40\0\0\0PE${"\0".repeat(300)}`;

Deno.test("copyRelease() copies only the selected layers, and refuses a missing one", async () => {
  await using image = await Image.make();
  await using target = await tempDir();
  const layers = ["amd64/ext-i915.raw", "amd64/ext-amdgpu.raw"];
  for (const name of layers) await image.write(name, "layer");
  await image.sign({ parts: (names) => [...names, ...layers] });
  const copy = async () =>
    await copyRelease(image.root, target.path, await image.verify(), "amd64", ["i915"]);
  await copy();
  const files = await Array.fromAsync(Deno.readDir(join(target.path, "usr/install/amd64")));
  const copied = files.map(({ name }) => name).filter((name) => name.startsWith("ext-"));
  assert.deepEqual(copied, ["ext-i915.raw"]);
  await Deno.remove(image.path("amd64/ext-i915.raw"));
  await assert.rejects(copy, /the release is incomplete: ext-i915\.raw is missing/);
});
