// @isolated It changes the environment.
import assert from "node:assert/strict";
import { delimiter, dirname } from "node:path";
import { exists, tempDir } from "$lib/files/mod.ts";
import {
  findGo,
  GO,
  goDirectory,
  hostPath,
  ProgramError,
  requireBuildHost,
  requireNamespaces,
  requireTools,
  unpackIntoCache,
} from "./tools.ts";

Deno.test("requireTools() lists every missing program and its package once", async () => {
  const has = (program: string) => Promise.resolve(program === "tar");
  await assert.rejects(
    requireTools(["mksquashfs", "unsquashfs", "tar", "zstd"], has),
    {
      message: "Cannot find mksquashfs, unsquashfs, zstd on this host; " +
        "run: apt-get install -y squashfs-tools zstd",
    },
  );
});

Deno.test("requireTools() accepts a host with all programs", async () => {
  await requireTools(["tar", "gzip"]);
});

for (
  const [facts, os, arch, hasApt] of [
    ["darwin, aarch64, no apt-get", "darwin", "aarch64", false],
    ["linux, x86_64, no apt-get", "linux", "x86_64", false],
  ] as const
) {
  Deno.test(`requireBuildHost() rejects the host (${facts}) and names the supported ones`, async () => {
    await assert.rejects(requireBuildHost({ os, arch }, () => Promise.resolve(hasApt)), {
      message: `Cannot build images on this host (${facts}): use Debian or Ubuntu, ` +
        "for example in a virtual machine or a container",
    });
  });
}

Deno.test("requireNamespaces() names Ubuntu's sysctl when unshare fails for a non-root user", async () => {
  const reason = "unshare: write failed /proc/self/uid_map: Operation not permitted";
  const fail = () => Promise.reject(new ProgramError("unshare", 1, reason));
  await assert.rejects(
    requireNamespaces(1000, fail),
    /uid_map: Operation not permitted\n[^]*sudo sysctl -w kernel\.apparmor_restrict_unprivileged_userns=0/,
  );
  await requireNamespaces(0, fail);
});

Deno.test("hostPath() puts the current Deno and the unpacked Go and QEMU before the host's programs", async () => {
  await using cache = await tempDir();
  await Deno.mkdir(`${cache.path}/go-1.2.3/go/bin`, { recursive: true });
  await Deno.mkdir(`${cache.path}/go-${GO.version}/go/bin`, { recursive: true });
  await Deno.mkdir(`${cache.path}/qemu-4.5.6/bin`, { recursive: true });
  await Deno.mkdir(`${cache.path}/debian`);
  const host = (Deno.env.get("PATH") ?? "").split(delimiter);
  const runtime = dirname(Deno.execPath());
  const path = (await hostPath(cache.path)).split(delimiter);
  assert.equal(path[0], runtime);
  assert.deepEqual(path.slice(1, 3).sort(), [
    `${cache.path}/go-${GO.version}/go/bin`,
    `${cache.path}/qemu-4.5.6/bin`,
  ]);
  assert.deepEqual(path.slice(3), host);
  assert.deepEqual((await hostPath(`${cache.path}/none`)).split(delimiter), [runtime, ...host]);
});

Deno.test("unpackIntoCache() unpacks a program once, and keeps nothing of a failed attempt", async () => {
  await using cache = await tempDir();
  const directory = `${cache.path}/go-1.2.3`;
  const isPresent = () => exists(directory);
  const program = { directory, lock: "go", isPresent };
  const fail = async (work: string) => {
    await Deno.writeTextFile(`${work}/half`, "");
    throw new Error("no space");
  };
  await assert.rejects(unpackIntoCache({ ...program, unpack: fail }), /no space/);
  const names = async () =>
    (await Array.fromAsync(Deno.readDir(cache.path))).map(({ name }) => name);
  assert.deepEqual(await names(), ["locks"]);
  // Leftover of a process that was killed while unpacking.
  await Deno.mkdir(`${cache.path}/.go-half/go`, { recursive: true });
  let count = 0;
  const unpack = async (work: string) => {
    count++;
    await Deno.writeTextFile(`${work}/whole`, "");
  };
  await Promise.all([1, 2].map(() => unpackIntoCache({ ...program, unpack })));
  assert.equal(count, 1);
  assert.deepEqual((await names()).sort(), ["go-1.2.3", "locks"]);
  assert.ok(await Deno.stat(`${directory}/whole`));
});

Deno.test("findGo() accepts only the pinned version", async () => {
  const cache = await Deno.makeTempDir();
  const path = Deno.env.get("PATH") ?? "";
  const install = async (directory: string, version: string) => {
    await Deno.mkdir(directory, { recursive: true });
    const script = `#!/bin/sh\necho go version go${version} linux/amd64\n`;
    await Deno.writeTextFile(`${directory}/go`, script, { mode: 0o755 });
  };
  try {
    Deno.env.set("PATH", `${cache}/host${delimiter}${path}`);
    await install(`${cache}/host`, `${GO.version}1`);
    assert.equal(await findGo(cache), undefined);
    await install(`${goDirectory(cache)}/go/bin`, GO.version);
    assert.equal((await findGo(cache))?.path, `${goDirectory(cache)}/go/bin/go`);
  } finally {
    Deno.env.set("PATH", path);
    await Deno.remove(cache, { recursive: true });
  }
});
