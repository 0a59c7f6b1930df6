import assert from "node:assert/strict";
import { applyPatch, parsePatch } from "../edit/patch.ts";
import { generateConfigs } from "../generate/configs.ts";
import { createSecrets } from "../generate/secrets.ts";
import { parseConfig } from "../parse.ts";
import { validateConfig } from "./validate.ts";

const FILES = generateConfigs({
  clusterName: "prod",
  endpoint: "https://10.0.0.1:6443",
  secrets: await createSecrets({ now: new Date() }),
});

/** Returns the warnings about defaults, one in each line. */
function warningsOf(text: string, ...patches: string[]): string {
  const patched = patches.reduce((result, patch) => applyPatch(result, parsePatch(patch)), text);
  const { errors, warnings } = validateConfig(parseConfig(patched), { mode: "metal" });
  assert.deepEqual(errors, []);
  return warnings.map(({ message }) => message)
    .filter((message) => /admissionControl|Talos 1\.x/.test(message)).join("\n");
}

const ADMISSION = "/cluster/apiServer/admissionControl";

Deno.test("validateConfig() warns that a control plane without admissionControl has no Pod Security", () => {
  assert.equal(warningsOf(FILES.controlplane) + warningsOf(FILES.join), "");
  for (const path of [ADMISSION, "/cluster/apiServer"]) {
    assert.match(
      warningsOf(FILES.controlplane, `[{op: remove, path: ${path}}]`),
      /^cluster.apiServer.admissionControl: not set, so Pod Security is off/,
    );
  }
  assert.equal(warningsOf(FILES.controlplane, `[{op: add, path: ${ADMISSION}, value: []}]`), "");
});

Deno.test("validateConfig() warns that kube-system is exempt although the file does not say so", () => {
  const patch = `[{op: remove, path: ${ADMISSION}/0/configuration/exemptions}]`;
  assert.match(warningsOf(FILES.controlplane, patch), /kube-system is always exempt/);
});

Deno.test("validateConfig() warns if a file of Talos 1.x omits a field with another default", () => {
  const id = "cluster: {id: abc}";
  assert.match(
    warningsOf(FILES.join, id),
    /^machine.kubelet.defaultRuntimeSeccomp.*\nmachine.features.kubePrism.enabled: defaults to/,
  );
  const both = `machine: {kubelet: {defaultRuntimeSeccompProfileEnabled: false},
    features: {kubePrism: {enabled: true}}}`;
  assert.equal(warningsOf(FILES.join, id, both), "");
});
