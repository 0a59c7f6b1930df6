import assert from "node:assert/strict";
import { parse } from "yaml";
import { imageRelease, parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { changeImage, CONTROL_PLANE, KUBELET, retagged } from "./images.ts";

const [apiServer, , scheduler] = CONTROL_PLANE;
const TO = parseKubernetesRelease("1.35.4");
const CONFIG = `# mine
version: v1alpha1
machine:
    type: controlplane
    token: a
    kubelet: {}
cluster:
    controlPlane:
        endpoint: https://a:6443
    apiServer:
        image: mirror.example:5000/kube-apiserver:v1.35.3 # pinned
`;

Deno.test("changeImage() only changes the tag of a configured image", () => {
  const { before, after, text } = changeImage(CONFIG, apiServer!, TO);
  assert.equal(before, "mirror.example:5000/kube-apiserver:v1.35.3");
  assert.equal(after, "mirror.example:5000/kube-apiserver:v1.35.4");
  assert.equal(text, CONFIG.replace("v1.35.3", "v1.35.4"));
});

Deno.test("changeImage() uses the default image if none is configured", () => {
  const added = changeImage(CONFIG, scheduler!, TO);
  assert.deepEqual([added.before, added.after], ["", "registry.k8s.io/kube-scheduler:v1.35.4"]);
  assert.deepEqual(parse(added.text).cluster.scheduler, { image: added.after });
  assert.ok(added.text.startsWith("# mine\n"));
  const kubelet = changeImage(CONFIG, KUBELET, TO);
  assert.match(parse(kubelet.text).machine.kubelet.image, /\/kubelet:v1\.35\.4$/);
});

Deno.test("changeImage() keeps the version of components that have no image", () => {
  const { text } = changeImage(CONFIG, apiServer!, parseKubernetesRelease("1.36.8"));
  const { machine, cluster } = parse(text);
  assert.match(cluster.apiServer.image, /:v1\.36\.8$/);
  for (const { image } of [machine.kubelet, cluster.scheduler, cluster.proxy]) {
    assert.match(image, /:v1\.35\.4$/);
  }
});

Deno.test("changeImage() keeps a configuration that has the image already", () => {
  const { text } = changeImage(CONFIG, apiServer!, TO);
  assert.equal(changeImage(text, apiServer!, TO).text, text);
});

for (
  const [image, want] of [
    ["a/b:v1", "a/b:v2"],
    ["a:5000/b", "a:5000/b:v2"],
    ["a:5000/b:v1@sha256:00", "a:5000/b:v2"],
  ] as const
) {
  Deno.test(`retagged() converts ${image} to ${want}`, () =>
    assert.equal(retagged(image, "v2"), want));
}

Deno.test("imageRelease() reads the tag", () => {
  assert.equal(imageRelease("a:5000/kubelet:v1.35.4"), "1.35.4");
  assert.equal(imageRelease("a/kubelet:v1.35.4@sha256:00"), "1.35.4");
  assert.equal(imageRelease("a/kubelet:latest"), undefined);
});

for (
  const [tag, want] of [
    ["v1.35.2-fat", "v1.35.4-fat"],
    ["v1.35.0-rc.1", "v1.35.4"],
    ["v1.35.0-beta.0-slim", "v1.35.4-slim"],
    ["v1.35.2_patched.1", "v1.35.4_patched.1"],
    ["v1.35.2-rchost", "v1.35.4-rchost"],
    ["v1.35.4-fat@sha256:00", "v1.35.4-fat@sha256:00"],
  ]
) {
  Deno.test(`changeImage() converts the tag ${tag} to ${want}`, () => {
    const config = CONFIG.replace("kubelet: {}", `kubelet: { image: "a.io/kubelet:${tag}" }`);
    assert.equal(changeImage(config, KUBELET, TO).after, `a.io/kubelet:${want}`);
  });
}

for (
  const [image, want] of [
    ["ghcr.io/siderolabs/kubelet:v1.35.2-fat", "ghcr.io/siderolabs/kubelet:v1.35.9-fat"],
    ["ghcr.io/siderolabs/kubelet:v1.35.2", "talos.invalid/kubelet:v1.35.9"],
    ["ghcr.io/siderolabs/kubelet:v1.35.2@sha256:00", "talos.invalid/kubelet:v1.35.9"],
  ]
) {
  Deno.test(`changeImage() converts the kubelet ${image} to ${want}`, () => {
    const config = CONFIG.replace("kubelet: {}", `kubelet: { image: "${image}" }`);
    assert.equal(changeImage(config, KUBELET, parseKubernetesRelease("1.35.9")).after, want);
  });
}
