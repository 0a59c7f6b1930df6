import assert from "node:assert/strict";
import type { MachineConfig } from "$lib/config/mod.ts";
import type { LayerReport, Manifest, ProvidedExtension } from "$lib/image/mod.ts";
import { problemId } from "$lib/problems/mod.ts";
import { readConfig } from "../config/store.ts";
import { hostExtensions } from "../init/extensions.ts";
import {
  extensionProblems,
  requireExtensions,
  selectLayers,
  unknownExtensionFault,
} from "./extensions.ts";
import { TestDisk } from "./testing.ts";

function provided(name: string, megabytes: number, isBuiltIn = false): ProvidedExtension {
  const layer = { sizeBytes: megabytes * 1e6 };
  return { name, isBuiltIn, layer, services: [{ name }] } as unknown as ProvidedExtension;
}

const RELEASE = {
  version: "v2",
  parts: [{ name: "boot.efi", sizeBytes: 140e6, sha256: "" }],
  slotBytes: 176e6,
  provided: [
    provided("amdgpu", 30),
    provided("i915", 7),
    provided("iscsi-tools", 4),
    provided("qemu-guest-agent", 1, true),
  ],
} as unknown as Manifest;
/** A release from before layers, which was built with `--extension iscsi-tools`. */
const OLD_RELEASE = {
  version: "v0.4.0",
  parts: RELEASE.parts,
  extensions: [{ name: "iscsi-tools" }],
} as unknown as Manifest;

function host(report: Partial<LayerReport> = {}) {
  return hostExtensions(RELEASE, { mounted: [], refused: {}, ...report });
}

function withField(extensions: unknown) {
  const source = `version: v1alpha1
machine: { install: { disk: /dev/vda, extensions: ${JSON.stringify(extensions)} } }
cluster: { controlPlane: { endpoint: "https://10.0.0.1:6443" } }
`;
  const reading = readConfig({ source, mode: "metal", repair: true });
  assert.ok(reading.config);
  return { ...reading, config: reading.config };
}

const naming = (...names: string[]) => withField(names.map((image) => ({ image })));
const configOf = (...names: string[]): MachineConfig => naming(...names).config;

Deno.test("hostExtensions() lists a built-in extension without services unless it is mounted", () => {
  const services = (report: Partial<LayerReport>) =>
    host(report).running.map(({ name, services }) => [name, services.length]);
  assert.deepEqual(services({ mounted: ["i915"] }), [["i915", 1], ["qemu-guest-agent", 0]]);
  assert.deepEqual(services({ mounted: ["qemu-guest-agent"] }), [["qemu-guest-agent", 1]]);
  assert.deepEqual(services({ refused: { "qemu-guest-agent": "changed" } }), []);
});

Deno.test("selectLayers() leaves out built-in extensions, and names that no release has", () => {
  const config = naming("qemu-guest-agent", "gvisor", "siderolabs/iscsi-tools:v1", "i915");
  assert.deepEqual(selectLayers(RELEASE, config, host()), ["i915", "iscsi-tools"]);
  assert.deepEqual(selectLayers(RELEASE, undefined, host({ mounted: ["i915"] })), []);
});

Deno.test("selectLayers() refuses a release that lacks a named extension of the running one", () => {
  assert.deepEqual(selectLayers(OLD_RELEASE, naming("iscsi-tools"), host()), []);
  assert.throws(
    () => selectLayers(OLD_RELEASE, naming("iscsi-tools", "i915"), host()),
    /v0\.4\.0 does not include the extension i915;/,
  );
});

Deno.test("selectLayers() refuses extensions that do not fit the slot", () => {
  assert.equal(selectLayers(RELEASE, naming("amdgpu", "iscsi-tools"), host()).length, 2);
  assert.throws(
    () => selectLayers(RELEASE, naming("amdgpu", "i915"), host()),
    /needs 177\.0 MB with the extensions amdgpu, i915, but a boot slot only has room for 176\.0 MB/,
  );
});

Deno.test("selectLayers() refuses an invalid list only if the node could lose an extension", () => {
  const config = withField(["i915"]);
  assert.deepEqual(selectLayers(RELEASE, config, host()), []);
  assert.throws(
    () => selectLayers(RELEASE, config, host({ mounted: ["i915"] })),
    /fix machine\.install\.extensions/,
  );
});

Deno.test("unknownExtensionFault() refuses only an unknown name that a change adds", () => {
  const saved = configOf("gvisor");
  assert.equal(unknownExtensionFault(configOf("gvisor", "nvme-rdma"), saved, host()), undefined);
  assert.equal(unknownExtensionFault(configOf("iscsi"), undefined, host()), undefined);
  assert.match(unknownExtensionFault(configOf("iscsi"), saved, host()) ?? "", /extension "iscsi"/);
});

Deno.test("extensionProblems() tells the extensions that an upgrade adds from the others", () => {
  const config = configOf("amdgpu", "gvisor", "i915", "intel-ucode", "iscsi-tools");
  const node = host({ mounted: ["i915"], refused: { amdgpu: "changed" } });
  assert.deepEqual(extensionProblems(config, node, true).map(problemId), [
    "extension.missing/amdgpu",
    "extension.missing/iscsi-tools",
    "extension.unavailable/gvisor",
  ]);
  const [problem] = extensionProblems(configOf("i915"), host(), false);
  assert.match(problem?.detail ?? "", /only be added on a machine that booted from its disk/);
});

Deno.test("requireExtensions() fails only a release on trial that lacks an extension", async () => {
  await using disk = await TestDisk.make();
  const slots = disk.booted("b");
  const upgrade = { version: "v2", from: "v1", slot: "b", state: "trying", services: [] } as const;
  await slots.saveRecord({ ...upgrade, layers: ["i915"] });
  const boot = async (onTrial: boolean, report: Partial<LayerReport>) =>
    await requireExtensions({ releases: { onTrial, slots }, extensions: host(report) })
      .run(new AbortController().signal);
  await boot(true, { mounted: ["i915"] });
  await boot(false, { refused: { i915: "changed" } });
  await assert.rejects(boot(true, {}), /extension i915 is missing: the boot loader did not find/);
  await assert.rejects(
    boot(true, { mounted: ["i915"], refused: { "qemu-guest-agent": "changed" } }),
    /extension qemu-guest-agent is missing: changed/,
  );
});
