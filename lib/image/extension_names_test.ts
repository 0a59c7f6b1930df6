import assert from "node:assert/strict";
import { extensionChanges, namedExtensions } from "./extension_names.ts";

Deno.test("namedExtensions() drops registries, tags and digests, and names each once", () => {
  const images = [
    "iscsi-tools",
    "ghcr.io/siderolabs/iscsi-tools:v0.1.4",
    "registry.example:5000/i915@sha256:0123",
    "siderolabs/amdgpu:1@sha256:0123",
  ];
  const names = namedExtensions({ extensions: images.map((image) => ({ image })) });
  assert.deepEqual(names, ["amdgpu", "i915", "iscsi-tools"]);
  assert.deepEqual(namedExtensions(undefined), []);
});

Deno.test("extensionChanges() neither adds nor removes an extension that is built in", () => {
  const node = {
    builtIn: ["intel-ucode", "qemu-guest-agent"],
    added: ["amdgpu", "iscsi-tools"],
    available: ["amdgpu", "i915", "iscsi-tools"],
  };
  assert.deepEqual(extensionChanges(["gvisor", "i915", "intel-ucode", "iscsi-tools"], node), {
    add: ["i915"],
    remove: ["amdgpu"],
    unavailable: ["gvisor"],
  });
});
