import assert from "node:assert/strict";
import { parse } from "yaml";
import type { ApiServerConfig, ControlPlaneConfigs } from "$lib/resources/mod.ts";
import { testConfig, testSecrets } from "../../testing.ts";
import { secretFiles } from "../secrets/secret_files.ts";
import { controlPlaneConfigs } from "./config.ts";
import { apiServerFlags, secretPath } from "./pods.ts";

const secrets = await testSecrets();
const defaults = controlPlaneConfigs((await testConfig()).config) as ControlPlaneConfigs;

/** Returns the authentication file that the node writes, after checking that the flag names it. */
function writtenFile(own: Partial<ApiServerConfig>) {
  const apiServer = { ...defaults["kube-apiserver"], ...own };
  const name = "authentication.yaml";
  const text = secretFiles({ ...secrets, localPort: 6443, apiServer })["kube-apiserver"][name];
  const flag = apiServerFlags(apiServer)["authentication-config"];
  assert.equal(flag === secretPath("kube-apiserver", name), text !== undefined);
  return text && parse(text);
}

Deno.test("authenticationSettings() limits anonymous requests to the health checks", () => {
  const conditions = [{ path: "/livez" }, { path: "/readyz" }, { path: "/healthz" }];
  const anonymous = { enabled: true, conditions };
  assert.deepEqual(writtenFile({}).anonymous, anonymous);
  const jwt = [{ issuer: { url: "https://dex.example" } }];
  assert.partialDeepStrictEqual(writtenFile({ authentication: { jwt } }), { jwt, anonymous });
});

Deno.test("authenticationSettings() adds nothing that conflicts with settings of the user", () => {
  for (const flag of ["anonymous-auth", "authentication-config", "oidc-issuer-url"]) {
    assert.equal(writtenFile({ extraArgs: { [flag]: "x" } }), undefined, flag);
  }
  const anonymous = { enabled: false };
  assert.deepEqual(writtenFile({ authentication: { anonymous } }).anonymous, anonymous);
  const extraArgs = { "anonymous-auth": "true" };
  assert.equal(writtenFile({ authentication: { jwt: [] }, extraArgs }).anonymous, undefined);
});
