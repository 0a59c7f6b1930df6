// @isolated It changes the global BUILD.
import assert from "node:assert/strict";
import { stringify } from "yaml";
import { configuredImages, currentConfig, parseConfig } from "./mod.ts";
import { validateConfig } from "./validate/validate.ts";

const DIGEST = `sha256:${"ab".repeat(32)}`;
const SIDERO = "ghcr.io/siderolabs/kubelet";

function read(machine: object) {
  const parsed = parseConfig(stringify({
    version: "v1alpha1",
    machine: { type: "controlplane", token: "328hom.uqjzh6jnn2eie9oi", ...machine },
    cluster: {
      controlPlane: { endpoint: "https://10.0.0.1:6443" },
      apiServer: { admissionControl: [{ name: "PodSecurity" }] },
    },
  }));
  const { errors, warnings } = validateConfig(parsed, { mode: "container" });
  const { config } = currentConfig(parsed.config!);
  return {
    kubelet: configuredImages(config).kubelet,
    mirrors: config.machine.registries?.mirrors ?? {},
    errors: errors.map(({ message }) => message),
    warnings: warnings.map(({ message }) => message),
  };
}

/** Makes this program part of a release until the result is disposed. */
function release(kubelets?: Record<string, string>): Disposable {
  Object.assign(globalThis, { BUILD: { imagePrefix: "a.io/b", kubelets } });
  return { [Symbol.dispose]: () => void Reflect.deleteProperty(globalThis, "BUILD") };
}

// These versions must never change: an upgrade of a node would change its kubelet.
for (
  const [image, tag] of [
    [`${SIDERO}:v1.35.0`, "v1.35.4"],
    [`${SIDERO}:v1.36.0`, "v1.36.8"],
    [`${SIDERO}:v1.37.0`, "v1.37.3"],
    ["ghcr.io/talos-systems/kubelet:v1.20.5", "v1.35.4"],
  ]
) {
  Deno.test(`currentConfig() replaces ${image} by this build's ${tag}, with a warning`, () => {
    const check = (expected: string) => {
      const { kubelet, warnings } = read({ kubelet: { image } });
      assert.equal(kubelet, expected);
      assert.equal(warnings.length, 1);
      assert.ok(warnings[0]!.includes(`"${image}" is replaced by "${expected}"`), warnings[0]);
    };
    check(`talos.invalid/kubelet:${tag}`);
    using _ = release();
    check(`a.io/b/kubelet:${tag}`);
  });
}

Deno.test("configuredImages() has the kubelet of the release, or one that nobody can own", () => {
  assert.equal(read({}).kubelet, "talos.invalid/kubelet:v1.35.4");
  using _ = release();
  assert.equal(read({}).kubelet, "a.io/b/kubelet:v1.35.4");
  const image = "talos.invalid/kubelet:v1.36.2";
  assert.equal(read({ kubelet: { image } }).kubelet, "a.io/b/kubelet:v1.36.2");
});

Deno.test("currentConfig() keeps a kubelet that has a digest, or is a variant", () => {
  using _ = release({ "v1.35.4": `sha256:${"cd".repeat(32)}` });
  for (
    const image of [
      ...[`${SIDERO}:v1.35.0`, "talos.invalid/kubelet:v1.35.4", "a.io/b/kubelet:v1.35.4"]
        .map((name) => `${name}@${DIGEST}`),
      `talos.invalid/kubelet@${DIGEST}`,
      `${SIDERO}:v1.35.2-fat`,
    ]
  ) {
    const { kubelet, errors, warnings } = read({ kubelet: { image } });
    assert.deepEqual([kubelet, errors, warnings], [image, [], []]);
  }
});

Deno.test("validateConfig() refuses an image with a digest that would have to be replaced", () => {
  for (
    const [section, name, error] of [
      ["kubelet", "ghcr.io/talos-systems/kubelet:v1.20.5", /is Kubernetes 1\.20/],
      ["install", "ghcr.io/talos-systems/installer:v0.9.3", /remove the field/],
      ["install", "factory.talos.dev/installer/abc:v1.12.6", /remove the field/],
    ] as const
  ) assert.match(read({ [section]: { image: `${name}@${DIGEST}` } }).errors.join(), error);
});

Deno.test("validateConfig() warns about a kubelet whose digest the release does not know", () => {
  using _ = release({ "v1.36.8": DIGEST });
  assert.deepEqual(read({ kubelet: { image: "a.io/b/kubelet:v1.36.8" } }).warnings, []);
  for (const kubelet of [{ image: "a.io/b/kubelet:v1.36.2" }, {}]) {
    assert.match(
      read({ kubelet }).warnings.join(),
      /^machine\.kubelet\.image: .*no pinned digest for "a\.io\/b\/kubelet:v1\.3.*v1\.36\.8/,
    );
  }
});

Deno.test("currentConfig() asks no cache of ghcr.io for the kubelet", () => {
  const mirrors = { "ghcr.io": { endpoints: ["https://cache"] } };
  for (const kubelet of [{}, { image: `${SIDERO}:v1.35.0` }]) {
    assert.deepEqual(read({ kubelet, registries: { mirrors } }).mirrors, mirrors);
  }
});
