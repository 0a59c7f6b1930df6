import assert from "node:assert/strict";
import {
  BASE_PACKAGES,
  FIRMWARE_PACKAGES,
  formatLock,
  KERNEL_SOURCE,
  type Lock,
  lockedPackage,
  parseLock,
  TARGETS,
} from "./packages.ts";
import { LOCK_FILE } from "./paths.ts";
import { type Archive, resolveLock } from "./archives.ts";
import { join } from "node:path";

const HASH = "cd".repeat(32);
const LOCK: Lock = {
  kernels: { metal: "linux-image-1", cloud: "linux-image-1-cloud" },
  debian: { b: { version: "2", sha256: HASH }, a: { version: "1", sha256: HASH } },
  npm: {},
};

Deno.test("formatLock() sorts entries, and parseLock() reads them", () => {
  const text = formatLock(LOCK);
  assert.deepEqual(parseLock(text), LOCK);
  assert.ok(text.indexOf('"a"') < text.indexOf('"b"'));
});

Deno.test("parseLock() throws an error that names the missing or invalid entry", () => {
  assert.throws(() => parseLock("{}"), /"kernels" is missing/);
  assert.throws(() => parseLock(JSON.stringify({ ...LOCK, npm: undefined })), /npm is missing/);
  const broken = { ...LOCK, npm: { deno: { version: "1", sha256: "short" } } };
  assert.throws(() => parseLock(JSON.stringify(broken)), /npm deno has no version or hash/);
});

Deno.test("lockedPackage() throws an error with the remedy for a missing package", () => {
  assert.throws(() => lockedPackage(LOCK, "debian", "new"), /run with --update-lock/);
});

Deno.test("packages.lock.json contains all packages of a build", async () => {
  const lock = parseLock(await Deno.readTextFile(LOCK_FILE));
  const { metal, cloud } = lock.kernels;
  for (const name of [...BASE_PACKAGES, ...FIRMWARE_PACKAGES, metal, cloud, KERNEL_SOURCE]) {
    lockedPackage(lock, "debian", name);
  }
  for (const target of TARGETS) {
    assert.equal(lockedPackage(lock, "npm", target.package).version, target.version);
  }
  assert.equal(await Deno.readTextFile(LOCK_FILE), formatLock(lock), "formatted");
});

Deno.test("resolveLock() finds the kernel packages through their metapackages", async () => {
  const npm: Archive = {
    name: "npm",
    async download(_, version, directory) {
      await Deno.writeTextFile(join(directory, "f"), version);
      return "f";
    },
  };
  const debian = {
    refresh: () => Promise.resolve(),
    newest: (name: string) =>
      Promise.resolve({
        version: "9",
        sha256: HASH,
        depends: name === "linux-image-6.12-amd64"
          ? ["linux-base", "linux-image-7-amd64"]
          : ["linux-image-7-cloud-amd64"],
      }),
  };
  const lock = await resolveLock({ debian, firmware: debian, npm }, () => {});
  assert.deepEqual(lock.kernels, {
    metal: "linux-image-7-amd64",
    cloud: "linux-image-7-cloud-amd64",
  });
  assert.equal(lock.debian["linux-image-7-amd64"]?.version, "9");
  assert.equal(lock.debian["linux-image-6.12-amd64"], undefined);
});
