/** The types of Talos 1.x for certificates and keys. */
import { find } from "$lib/cosi/mod.ts";
import { withServer } from "$lib/kube/kubeconfig.ts";
import {
  EtcdSecrets,
  K8S_CERTS,
  KubernetesSecrets,
  ROOT_K8S,
  type RootKubernetesSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import { localApiPort } from "../../config/cluster_network.ts";
import { localApiUrl } from "../../etcd/access.ts";
import { componentKubeconfig } from "../../kubernetes/secrets/secret_files.ts";
import { message, numbered, PEM } from "./fields.ts";
import { activeConfig, type Talos1Type, type TypeSources, view } from "./type.ts";

const PAIR = message({ crt: [1, PEM], key: [2, PEM] });

/** Returns the secrets of a control plane, or undefined on a worker. */
async function controlPlane(node: TypeSources) {
  const config = await activeConfig(node);
  const root = await find(node.state, RootSecrets, ROOT_K8S) as RootKubernetesSpec | undefined;
  return config && root && { root, localPort: localApiPort(config) };
}

export const SECRET_TYPES: readonly Talos1Type[] = [
  {
    type: EtcdSecrets.type,
    fields: {
      etcd: [1, PAIR],
      etcdPeer: [2, PAIR],
      etcdAdmin: [3, PAIR],
      etcdAPIServer: [4, PAIR],
    },
    // One certificate has all four uses.
    view: view(EtcdSecrets, ({ etcdPeer: etcd }) => (
      { etcd, etcdPeer: etcd, etcdAdmin: etcd, etcdAPIServer: etcd }
    )),
  },
  {
    type: KubernetesSecrets.type,
    fields: {
      ...numbered(4, "schedulerKubeconfig controllerManagerKubeconfig"),
      ...numbered(6, "localhostAdminKubeconfig adminKubeconfig"),
    },
    async specs(node) {
      const own = await controlPlane(node);
      const certificates = await find(node.state, KubernetesSecrets, K8S_CERTS);
      if (!own || !certificates) return {};
      const sources = { ...own, certificates };
      return {
        [K8S_CERTS]: {
          schedulerKubeconfig: componentKubeconfig(sources, "kube-scheduler"),
          controllerManagerKubeconfig: componentKubeconfig(sources, "kube-controller-manager"),
          localhostAdminKubeconfig: withServer(certificates.adminKubeconfig, localApiUrl(own)),
          adminKubeconfig: withServer(certificates.adminKubeconfig, own.root.endpoint),
        },
      };
    },
  },
];
