import assert from "node:assert/strict";
import { ARCHS } from "$lib/arch/mod.ts";
import { debianPackages, kernelPackages, readLock, resolveDebian } from "./lock.ts";
import {
  DENO_VERSION,
  formatLock,
  type Lock,
  lockedPackage,
  parseLock,
  TARGETS,
} from "./packages.ts";
import { LOCK_FILE } from "./paths.ts";

const HASH = "cd".repeat(32);
const LOCK: Lock = {
  arch: ARCHS.amd64,
  kernels: { metal: "linux-image-1", cloud: "linux-image-1-cloud" },
  debian: { b: { version: "2", sha256: HASH }, a: { version: "1", sha256: HASH } },
  npm: {},
  denort: { "x86_64-unknown-linux-gnu": { version: "4", sha256: HASH } },
};

Deno.test("formatLock() sorts entries, and parseLock() reads those of one architecture", () => {
  const other = { ...LOCK, arch: ARCHS.arm64, debian: { c: { version: "3", sha256: HASH } } };
  const text = formatLock([LOCK, other]);
  assert.deepEqual(parseLock(text, ARCHS.amd64), LOCK);
  assert.deepEqual(parseLock(text, ARCHS.arm64), other);
  assert.ok(text.indexOf('"a"') < text.indexOf('"b"'));
});

Deno.test("parseLock() throws an error that names the missing or invalid entry", () => {
  assert.throws(() => parseLock("{}"), /"kernels" is missing/);
  const parse = (npm: unknown) =>
    parseLock(JSON.stringify({ amd64: LOCK, npm, denort: {} }), ARCHS.amd64);
  assert.throws(() => parse(undefined), /npm is missing/);
  assert.throws(
    () => parse({ deno: { version: "1", sha256: "short" } }),
    /npm deno has no version or hash/,
  );
});

Deno.test("lockedPackage() throws an error with the remedy for a missing package", () => {
  assert.throws(() => lockedPackage(LOCK, "debian", "new"), /run with --update-lock/);
});

Deno.test("packages.lock.json contains all packages of a build", async () => {
  const locks = await Promise.all(Object.values(ARCHS).map(readLock));
  for (const lock of locks) {
    for (const name of [...debianPackages(lock.arch), ...kernelPackages(lock.kernels)]) {
      lockedPackage(lock, "debian", name);
    }
    for (const target of TARGETS) {
      assert.equal(lockedPackage(lock, "npm", target.package).version, DENO_VERSION);
    }
  }
  assert.equal(await Deno.readTextFile(LOCK_FILE), formatLock(locks), "formatted");
});

Deno.test("resolveDebian() finds the kernel packages through their metapackages", async () => {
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
  const lock = await resolveDebian(ARCHS.amd64, { debian, firmware: debian }, () => {});
  assert.deepEqual(lock.kernels, {
    metal: "linux-image-7-amd64",
    cloud: "linux-image-7-cloud-amd64",
  });
  assert.equal(lock.debian["linux-image-7-amd64"]?.version, "9");
  assert.equal(lock.debian["linux-headers-7-common"]?.version, "9");
  assert.equal(lock.debian["linux-image-6.12-amd64"], undefined);
});
