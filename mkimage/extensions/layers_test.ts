import assert from "node:assert/strict";
import { type Arch, ARCHS } from "$lib/arch/mod.ts";
import type { Lock } from "../packages.ts";
import { type Extension, parseExtension } from "./definition.ts";
import { suitableExtensions } from "./layers.ts";

const SERVICE = "services: [{ name: agent, command: [/usr/bin/agent] }]";
const PROVIDED = [
  parseExtension("agent.yaml", SERVICE),
  parseExtension("graphics.yaml", "modules: [drm, graphics]"),
  parseExtension("ucode.yaml", "architectures: [amd64]"),
];

function suitable(files: string[], arch: Arch = ARCHS.amd64, own: Extension[] = []): string[] {
  const kernel = {
    directory: "",
    files: new Map(files.map((name) => [name, `${name}.ko`])),
    builtin: new Set(["drm"]),
  };
  const lock = { arch } as Lock;
  return suitableExtensions(PROVIDED, { own, kernel, lock }).map(({ name }) => name);
}

Deno.test("suitableExtensions() leaves out those for another kernel or architecture", () => {
  assert.deepEqual(suitable(["graphics"]), ["agent", "graphics", "ucode"]);
  assert.deepEqual(suitable(["virtio"]), ["agent", "ucode"]);
  assert.deepEqual(suitable(["graphics"], ARCHS.arm64), ["agent", "graphics"]);
});

Deno.test("suitableExtensions() leaves out those whose name or service is in the image", () => {
  const own = [parseExtension("mine.yaml", SERVICE), parseExtension("ucode.yaml", "{}")];
  assert.deepEqual(suitable(["graphics"], ARCHS.amd64, own), ["graphics"]);
});
