// @isolated It changes the global BUILD.
import assert from "node:assert/strict";
import { isSafe } from "$lib/version/mod.ts";
import { ETCD_VERSION, imageList } from "./images.ts";

Deno.test("IMAGES has the installer of the release that the program was built for", async () => {
  // The first line of a program that was built with "--tag v0.2.0".
  const build = 'globalThis.BUILD = { tag: "v0.2.0", sha: "", built: "" };';
  const module = import.meta.resolve("./images.ts");
  const { stdout } = await new Deno.Command(Deno.execPath(), {
    args: ["eval", `${build} console.log((await import("${module}")).IMAGES.installer)`],
    env: { NO_COLOR: "1" },
  }).output();
  assert.equal(new TextDecoder().decode(stdout).trim(), "talos.invalid/installer:v0.2.0");
});

Deno.test("ETCD_VERSION is at least 3.6.14, which fixes CVE-2026-73499 and earlier holes", () => {
  assert.ok(isSafe(ETCD_VERSION, "3.6.14"), ETCD_VERSION);
});

Deno.test("imageList() has the kubelet of the release", () => {
  Object.assign(globalThis, { BUILD: { imagePrefix: "a.io/b" } });
  try {
    assert.ok(imageList("1.36.1").includes("a.io/b/kubelet:v1.36.1"));
  } finally {
    Reflect.deleteProperty(globalThis, "BUILD");
  }
});
