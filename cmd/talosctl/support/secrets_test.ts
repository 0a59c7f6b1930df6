import assert from "node:assert/strict";
import { Secrets } from "./secrets.ts";

Deno.test("addConfig() hides a static pod, and its passwords in logs", () => {
  const secrets = new Secrets();
  const env = "env: [{ name: DB_PASSWORD, value: correct-horse }]";
  const config = secrets.addConfig(`machine: { pods: [{ ${env} }] }\ncluster: {}\n`);
  assert.doesNotMatch(config!, /horse/);
  assert.doesNotMatch(secrets.hide("cannot log in with correct-horse"), /horse/);
});

Deno.test("addConfig() hides the URL of nocloud, paths of manifests, headers and tags, also in logs", () => {
  const text = `
machine:
  install: { extraKernelArgs: ["ds=nocloud;h=a;s=https://h/MARK1path/", "talos.config=http://h/MARK2"] }
  kubelet:
    extraArgs: { license-key: MARK3value }
    extraConfig:
      staticPodURL: https://h/MARK4path
      staticPodURLHeader: { Authorization: [Token MARK5value], X-Auth: [MARK6value] }
  logging: { destinations: [{ endpoint: "tcp://l:5140", extraTags: { key: MARK7value } }] }
cluster:
  network: { cni: { name: custom, urls: [https://h/MARK8/c.yaml] } }
  extraManifests: [https://rancher.test/v3/import/MARK9token_c-m-abc.yaml]
`;
  const secrets = new Secrets();
  const config = secrets.hide(secrets.addConfig(text)!);
  assert.deepEqual([config.match(/MARK\d/g), secrets.hide(text).match(/MARK\d/g)], [null, null]);
  assert.match(config, /https:\/\/rancher\.test\/\*+/);
});
