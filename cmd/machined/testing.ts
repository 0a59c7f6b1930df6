/**
 * Helpers for tests of controllers.
 *
 * @module
 */
import { systemClock } from "$lib/clock/mod.ts";
import {
  createSecrets,
  encodeConfig,
  generateConfig,
  type GenerateInput,
  type MachineConfig,
} from "$lib/config/mod.ts";
import type { ControllerHarness } from "$lib/cosi/testing.ts";
import {
  ETCD_SECRETS,
  EtcdSecrets,
  type EtcdSecretsSpec,
  K8S_CERTS,
  KubernetesControlPlaneConfig,
  KubernetesSecrets,
  type KubernetesSecretsSpec,
  type MachineConfigSpec,
  ROOT_ETCD,
  ROOT_K8S,
  type RootEtcdSpec,
  type RootKubernetesSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import { controlPlaneConfigs } from "./kubernetes/control_plane/config.ts";
import type { KubernetesDeps } from "./kubernetes/control_plane/controllers.ts";
import { ensureLeaf, kubernetesSecrets, peerRequirements } from "./kubernetes/secrets/pki.ts";
import { rootEtcd as rootEtcdOf, rootKubernetes } from "./kubernetes/secrets/root_secrets.ts";

const secrets = createSecrets({ now: new Date(Date.UTC(2026, 0, 1)) });

/** Returns the configuration of a machine in a test cluster. */
export async function testConfig(
  kind: "init" | "controlplane" | "join" = "controlplane",
  input: Partial<GenerateInput> = {},
): Promise<MachineConfigSpec<MachineConfig>> {
  const config = generateConfig(kind, {
    clusterName: "test",
    endpoint: "https://10.5.0.1:6443",
    secrets: await secrets,
    ...input,
  });
  return { text: encodeConfig(config), config };
}

/** Returns the configuration with other cluster settings. */
export function withCluster(
  { text, config }: MachineConfigSpec<MachineConfig>,
  cluster: Partial<MachineConfig["cluster"]>,
): MachineConfigSpec<MachineConfig> {
  return { text, config: { ...config, cluster: { ...config.cluster, ...cluster } } };
}

/** A STATE volume that accepts everything and keeps nothing. */
export const NOOP_SAVED_CONFIG = {
  available: true,
  save: () => Promise.resolve(),
  readFile: () => Promise.resolve(undefined),
  saveFile: () => Promise.resolve(),
  removeFile: () => Promise.resolve(),
  names: () => Promise.resolve([]),
};

/** Returns fake dependencies for controllers on a host without etcd, kubelet and API server. */
export function fakeKubernetesDeps(directory: string): KubernetesDeps {
  const noResponse = () => Promise.reject(new Error("no response"));
  return {
    secrets: { directory: `${directory}/secrets` },
    kubelet: { manifests: `${directory}/manifests`, listPods: noResponse },
    keys: { read: noResponse, untilChanged: noResponse },
    checkReady: noResponse,
    decideKubeletVerification: noResponse,
    images: { has: () => Promise.resolve(true), pull: noResponse, records: directory },
    controlPlanes: {
      asKubelet: () => Promise.resolve(undefined),
      list: noResponse,
      save: () => Promise.resolve(),
    },
    approval: {
      open: () => ({
        delete: noResponse,
        find: noResponse,
        list: noResponse,
        patch: noResponse,
        table: noResponse,
        async *watch() {},
        [Symbol.dispose]: () => {},
      }),
      controlPlanes: { read: () => Promise.resolve([]), save: () => Promise.resolve() },
      clock: systemClock,
      log: () => {},
    },
    cas: {
      apiSettings: () => undefined,
      read: () => Promise.reject(new Deno.errors.NotFound()),
      modifiedMs: () => Promise.resolve(0),
      podTokens: () => Promise.resolve({}),
      checkReady: noResponse,
    },
    fetchText: noResponse,
    apply: noResponse,
  };
}

/** Creates the secrets of a control plane. */
export async function testSecrets(now = new Date()): Promise<{
  readonly rootEtcd: RootEtcdSpec;
  readonly root: RootKubernetesSpec;
  readonly etcd: EtcdSecretsSpec;
  readonly certificates: KubernetesSecretsSpec;
}> {
  const { config } = await testConfig();
  const root = rootKubernetes(config);
  const rootEtcd = rootEtcdOf(config);
  const host = { hostname: "node-a", addresses: ["10.5.0.2"] };
  const { leaf } = await ensureLeaf(undefined, peerRequirements(rootEtcd.etcdCA, host), now);
  const { spec } = await kubernetesSecrets(root, undefined, now);
  return { rootEtcd, root, etcd: { etcdPeer: leaf }, certificates: spec };
}

/** Adds the secrets and settings of a control plane to the resources. */
export async function putControlPlane(world: ControllerHarness): Promise<void> {
  const { rootEtcd, root, etcd, certificates } = await testSecrets();
  await world.put(RootSecrets, ROOT_ETCD, rootEtcd);
  await world.put(RootSecrets, ROOT_K8S, root);
  await world.put(EtcdSecrets, ETCD_SECRETS, etcd);
  await world.put(KubernetesSecrets, K8S_CERTS, certificates);
  const configs = controlPlaneConfigs((await testConfig()).config);
  for (const [id, spec] of Object.entries(configs)) {
    await world.put(KubernetesControlPlaneConfig, id, spec);
  }
}

/** Returns the text of `testConfig()` with the host name `x`, and a change that needs a reboot. */
export function withRebootChange(text: string, field: "disks" | "etcd" = "disks"): string {
  const named = text.replace("network: {}", "network: {hostname: x}");
  return field === "etcd"
    ? named.replace(/registry\.k8s\.io\/etcd:.*/, "example.com/etcd:v3.6.0")
    : named.replace(
      /^machine:\n/m,
      "$&    disks: [{device: /dev/sdb, partitions: [{mountpoint: /var/x}]}]\n",
    );
}
