import assert from "node:assert/strict";
import { applyPatch, currentConfig, parseConfig, parsePatch } from "$lib/config/mod.ts";
import type { ApiServerConfig, ControlPlaneConfigs } from "$lib/resources/mod.ts";
import { testConfig } from "../../testing.ts";
import { withAuditLimits } from "./audit_log.ts";
import { controlPlaneConfigs } from "./config.ts";
import { apiServerFlags, apiServerPod } from "./pods.ts";

const { text } = await testConfig();
const DIRECTORY = "/var/log/audit/kube";
const DEFAULT = `${DIRECTORY}/kube-apiserver.log`;

function settings(apiServer: object): ApiServerConfig {
  const patched = applyPatch(text, parsePatch(JSON.stringify({ cluster: { apiServer } })));
  const { config } = currentConfig(parseConfig(patched).config!);
  return (controlPlaneConfigs(config) as ControlPlaneConfigs)["kube-apiserver"];
}

/** Returns the path of the log, and the directories that the pod has besides its secrets. */
function place(apiServer: object) {
  const config = settings(apiServer);
  const { spec } = apiServerPod(config, { config: "1", secrets: "1" });
  const { volumes } = spec as { volumes: { hostPath: { path: string } }[] };
  const directories = volumes.slice(1).map(({ hostPath }) => hostPath.path);
  return [apiServerFlags(config)["audit-log-path"], ...directories];
}

Deno.test("apiServerPod() writes the audit log to a file on the machine", () => {
  assert.deepEqual(place({}), [DEFAULT, DIRECTORY]);
});

Deno.test("apiServerPod() takes another file in that directory without a volume", () => {
  const placeWith = (path: string) => place({ extraArgs: { "audit-log-path": path } });
  for (const path of [`${DIRECTORY}/api.log`, `${DIRECTORY}/a/api.log`, "-"]) {
    assert.deepEqual(placeWith(path), [path, DIRECTORY]);
  }
  for (const unusable of ["", "/", "/../api.log", "2/api.log"]) {
    assert.deepEqual(placeWith(DIRECTORY + unusable), [DEFAULT, DIRECTORY]);
  }
});

Deno.test("apiServerPod() mounts nothing over or into a volume of the user", () => {
  for (const mountPath of [DIRECTORY, `${DIRECTORY}/`, "/var/log"]) {
    const extraVolumes = [{ hostPath: "/var/own", mountPath, readonly: true }];
    assert.deepEqual(place({ extraVolumes }), ["-", "/var/own"]);
  }
});

Deno.test("withAuditLimits() fits the files into a twentieth of /var", () => {
  const limits = (varMib: number, own = {}) => {
    const { extraArgs } = withAuditLimits(settings({ extraArgs: own }), varMib * 2 ** 20);
    return `${extraArgs["audit-log-maxbackup"]} + 1 of ${extraArgs["audit-log-maxsize"]}`;
  };
  assert.equal(limits(500_000), "10 + 1 of 100");
  assert.equal(limits(21_999), "10 + 1 of 99");
  assert.equal(limits(100), "4 + 1 of 1");
  assert.equal(limits(4_000, { "audit-log-maxsize": "50" }), "3 + 1 of 50");
  assert.equal(limits(4_000, { "audit-log-maxbackup": "19" }), "19 + 1 of 10");
});
