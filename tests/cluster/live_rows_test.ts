/** Each field that needs no reboot has a test, and names the static pods that it restarts. */
import assert from "node:assert/strict";
import {
  createSecrets,
  fieldEffects,
  generateConfig,
  type MachineConfig,
} from "$lib/config/mod.ts";
import type { ControlPlaneConfigs } from "$lib/resources/mod.ts";
import { controlPlaneConfigs } from "../../cmd/machined/kubernetes/control_plane/config.ts";
import {
  type Component,
  COMPONENT_UIDS,
} from "../../cmd/machined/kubernetes/control_plane/pods.ts";
import { kubernetesSecrets } from "../../cmd/machined/kubernetes/secrets/pki.ts";
import { rootEtcd, rootKubernetes } from "../../cmd/machined/kubernetes/secrets/root_secrets.ts";
import {
  secretFiles,
  type SecretSources,
} from "../../cmd/machined/kubernetes/secrets/secret_files.ts";
import { restartsOf, withValues } from "./live_changes.ts";
import { liveFields, WITHOUT_EFFECT } from "./live_fields.ts";

const NODE = "10.0.2.15";
const now = new Date();
const next = await createSecrets({ now });
const other = await createSecrets({ now });

Deno.test("liveFields() has a row for every field that needs no reboot", () => {
  const input = { clusterName: "test", endpoint: `https://${NODE}:6443`, secrets: other };
  const rows = liveFields(generateConfig("controlplane", input), { next, other, server: "" });
  const tested = [...rows.flatMap(({ set }) => Object.keys(set)), ...Object.keys(WITHOUT_EFFECT)];
  const missing = [...fieldEffects()].filter(([path, { effect }]) =>
    effect.when === "now" && !tested.some((one) => `${path}.`.startsWith(`${one}.`))
  );
  assert.deepEqual(missing.map(([path]) => path), []);
});

/** Returns what each static pod reads. Keeps the certificates of `previous` that still fit. */
async function podInputs(config: MachineConfig, previous?: SecretSources) {
  const root = rootKubernetes(config);
  const settings = controlPlaneConfigs(config) as ControlPlaneConfigs;
  const apiServer = settings["kube-apiserver"];
  const sources: SecretSources = {
    root,
    rootEtcd: rootEtcd(config),
    etcd: { etcdPeer: other.ca },
    certificates: (await kubernetesSecrets(root, previous?.certificates, now)).spec,
    localPort: apiServer.localPort,
    apiServer,
    scheduler: settings["kube-scheduler"].config,
  };
  const files = secretFiles(sources);
  return { sources, of: (pod: Component) => JSON.stringify([settings[pod], files[pod]]) };
}

Deno.test("planChange() names exactly the static pods whose inputs a field of cluster changes", async () => {
  const input = { clusterName: "test", endpoint: `https://${NODE}:6443`, secrets: other };
  const base = generateConfig("controlplane", input);
  const before = await podInputs(base);
  const pods = Object.keys(COMPONENT_UIDS) as Component[];
  const wrong: string[] = [];
  for (const { set } of liveFields(base, { next, other, server: "" })) {
    if (!Object.keys(set).every((path) => path.startsWith("cluster."))) continue;
    const config = withValues(base, set);
    const after = await podInputs(config, before.sources);
    const changed = pods.filter((pod) => after.of(pod) !== before.of(pod));
    const named = pods.filter((pod) => restartsOf(base, config).includes(pod));
    if (`${named}` !== `${changed}`) wrong.push(`${Object.keys(set)}: ${named}, not ${changed}`);
  }
  assert.deepEqual(wrong, []);
});
