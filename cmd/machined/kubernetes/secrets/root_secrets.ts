/** The CA certificates and keys in the machine configuration, as resources. */
import type { MachineConfig } from "$lib/config/mod.ts";
import { type Controller, type ControllerRuntime, exclusive, weak } from "$lib/cosi/mod.ts";
import type { PemPair } from "$lib/pki/mod.ts";
import {
  ACTIVE_CONFIG,
  MACHINE_TYPE,
  MachineType,
  PLATFORM_METADATA,
  PlatformMetadata,
  ROOT_ETCD,
  ROOT_K8S,
  type RootEtcdSpec,
  type RootKubernetesSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import { apiServerIps, clusterNetwork } from "../../config/cluster_network.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { acceptedCas } from "../../identity/names.ts";

/** Returns the CA of etcd. @throws {Error} if the configuration does not contain it */
export function rootEtcd({ cluster }: MachineConfig): RootEtcdSpec {
  return { etcdCA: authority(cluster.etcd?.ca, "cluster.etcdCA") };
}

/** Returns the CAs and keys of Kubernetes. @throws {Error} if the configuration lacks one */
export function rootKubernetes(config: MachineConfig): RootKubernetesSpec {
  const { cluster } = config;
  // A saved configuration can have an invalid endpoint.
  if (!URL.canParse(cluster.controlPlane.endpoint)) {
    throw new Error("Cannot start Kubernetes: cluster.controlPlane.endpoint is not a URL");
  }
  const network = clusterNetwork(config);
  const [bootstrapTokenID = "", bootstrapTokenSecret = ""] = cluster.token?.split(".") ?? [];
  const aggregatorCA = authority(cluster.aggregatorCA, "cluster.aggregatorCA");
  const ca = authority(cluster.ca, "cluster.CA");
  if (!cluster.serviceAccount?.key) throw missing("cluster.serviceAccount");
  return {
    name: cluster.clusterName ?? "",
    endpoint: cluster.controlPlane.endpoint,
    certSANs: (cluster.apiServer?.certSANs ?? []).filter((name) => name !== ""),
    apiServerIPs: apiServerIps(network),
    dnsDomain: network.dnsDomain,
    ca,
    acceptedCAs: acceptedCas(cluster),
    serviceAccount: { key: cluster.serviceAccount.key },
    aggregatorCA,
    aesCBCEncryptionSecret: cluster.aescbcEncryptionSecret,
    ...cluster.encryptionKeys && { encryptionKeys: cluster.encryptionKeys },
    ...cluster.secretboxEncryptionSecret
      ? { secretboxEncryptionSecret: cluster.secretboxEncryptionSecret }
      : {},
    bootstrapTokenID,
    bootstrapTokenSecret,
  };
}

/** Returns a CA with its key. @throws {Error} if one is missing */
function authority(
  pair: PemPair | undefined,
  name: string,
): PemPair {
  if (!pair || pair.crt === "" || pair.key === "") throw missing(name);
  return { crt: pair.crt, key: pair.key };
}

function missing(name: string): Error {
  return new Error(`missing ${name} secret`);
}

export class RootController implements Controller {
  readonly name = "secrets.RootController";
  readonly inputs = [
    weak(MachineConfigResource, ACTIVE_CONFIG),
    weak(MachineType, MACHINE_TYPE),
    weak(PlatformMetadata),
  ];
  readonly outputs = [exclusive(RootSecrets)];

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
      const type = await pass.find(MachineType, MACHINE_TYPE);
      if (!config || (type !== "init" && type !== "controlplane")) continue;
      await pass.put(RootSecrets, ROOT_ETCD, rootEtcd(config));
      const root = rootKubernetes(config);
      const external = (await pass.find(PlatformMetadata, PLATFORM_METADATA))?.externalNames ?? [];
      await pass.put(RootSecrets, ROOT_K8S, { ...root, certSANs: [...root.certSANs, ...external] });
    }
  }
}
