import type { KubernetesObject, ManifestSpec, SystemManifestsConfig } from "$lib/resources/mod.ts";
import { apiAccess } from "./kube_proxy.ts";
import { accountBinding, clusterRole, serviceAccount } from "./rbac.ts";

const LABELS = { "k8s-app": "flannel", tier: "node" };
const NAMESPACE = "kube-system";

/**
 * Installs the CNI configuration when flannel knows the node's subnet, or after five minutes. The
 * configuration makes the node Ready, but pods get no network without the subnet.
 */
const INSTALL_CONFIG = `n=0
until [ -s /run/flannel/subnet.env ] || [ $n -ge 300 ]; do sleep 1; n=$((n + 1)); done
cp -f /etc/kube-flannel/cni-conf.json /etc/cni/net.d/10-flannel.conflist`;

/** Returns the CNI configuration. The image of the node contains the plugins. */
function cniConfig(): string {
  return JSON.stringify(
    {
      name: "cbr0",
      cniVersion: "0.3.1",
      plugins: [
        // A renamed node gets another subnet, which has to replace the address of its bridge.
        {
          type: "flannel",
          delegate: { forceAddress: true, hairpinMode: true, isDefaultGateway: true },
        },
        { type: "portmap", backend: "nftables", capabilities: { portMappings: true } },
      ],
    },
    null,
    2,
  );
}

function networkConfig(podCidrs: string): string {
  const subnets = podCidrs.split(",");
  const ipv4 = subnets.find((subnet) => !subnet.includes(":"));
  const ipv6 = subnets.find((subnet) => subnet.includes(":"));
  return JSON.stringify(
    {
      ...(ipv4 ? { Network: ipv4 } : { EnableIPv4: false }),
      ...(ipv6 ? { EnableIPv6: true, IPv6Network: ipv6 } : {}),
      EnableNFTables: true,
      Backend: { Type: "vxlan", Port: 4789 },
    },
    null,
    2,
  );
}

/** Returns the manifest of flannel with the VXLAN backend. */
export function flannel(config: SystemManifestsConfig): ManifestSpec {
  return [
    clusterRole("flannel", [
      { apiGroups: [""], resources: ["pods"], verbs: ["get"] },
      { apiGroups: [""], resources: ["nodes"], verbs: ["get", "list", "watch"] },
      { apiGroups: [""], resources: ["nodes/status"], verbs: ["patch"] },
    ]),
    accountBinding({ name: "flannel", role: "flannel", account: "flannel" }),
    serviceAccount("flannel"),
    ...nodePolicy(),
    {
      apiVersion: "v1",
      kind: "ConfigMap",
      metadata: { name: "kube-flannel-cfg", namespace: NAMESPACE, labels: LABELS },
      data: { "cni-conf.json": cniConfig(), "net-conf.json": networkConfig(config.podCIDRs) },
    },
    daemonSet(config),
  ];
}

const ADMISSION = "admissionregistration.k8s.io/v1";
/**
 * The property of a token that names the node of its pod. Tokens of Kubernetes 1.20 do not have it.
 */
const TOKEN_NODE = "authentication.kubernetes.io/node-name";

/**
 * Limits what the token of flannel can change. Every node has this token, and its role allows
 * patching the status of all nodes, including conditions and labels. Without the limits, a
 * compromised worker could label itself as a control plane, or report another node as unreachable
 * and take its name.
 */
function nodePolicy(): KubernetesObject[] {
  const name = "flannel";
  const extra = "request.userInfo.extra";
  return [
    {
      apiVersion: ADMISSION,
      kind: "ValidatingAdmissionPolicy",
      metadata: { name },
      spec: {
        failurePolicy: "Fail",
        matchConstraints: {
          resourceRules: [{
            apiGroups: [""],
            apiVersions: ["v1"],
            operations: ["UPDATE"],
            resources: ["nodes/status"],
          }],
        },
        matchConditions: [{
          name,
          expression: `request.userInfo.username == 'system:serviceaccount:${NAMESPACE}:flannel'`,
        }],
        validations: [
          {
            expression: `!has(${extra}) || !('${TOKEN_NODE}' in ${extra}) || ` +
              `object.metadata.name in ${extra}['${TOKEN_NODE}']`,
            message: "flannel may only change its own node",
          },
          {
            expression: "has(object.metadata.labels) == has(oldObject.metadata.labels) && " +
              "(!has(object.metadata.labels) || " +
              "object.metadata.labels == oldObject.metadata.labels)",
            message: "flannel may not change the labels of nodes",
          },
        ],
      },
    },
    {
      apiVersion: ADMISSION,
      kind: "ValidatingAdmissionPolicyBinding",
      metadata: { name },
      spec: { policyName: name, validationActions: ["Deny"] },
    },
  ];
}

function daemonSet(config: SystemManifestsConfig): KubernetesObject {
  return {
    apiVersion: "apps/v1",
    kind: "DaemonSet",
    metadata: { name: "kube-flannel", namespace: NAMESPACE, labels: LABELS },
    spec: {
      selector: { matchLabels: LABELS },
      template: { metadata: { labels: LABELS }, spec: podSpec(config) },
    },
  };
}

function podSpec(settings: SystemManifestsConfig) {
  const access = apiAccess(settings);
  const config = { name: "flannel-cfg", mountPath: "/etc/kube-flannel/" };
  const run = { name: "run", mountPath: "/run/flannel" };
  return {
    hostNetwork: true,
    priorityClassName: "system-node-critical",
    serviceAccountName: "flannel",
    tolerations: [{ operator: "Exists" }],
    containers: [{
      name: "kube-flannel",
      image: settings.flannelImage,
      command: ["/opt/bin/flanneld"],
      args: [
        "--ip-masq",
        "--kube-subnet-mgr",
        `--kubeconfig-file=${access.mount.mountPath}`,
        ...settings.flannelExtraArgs ?? [],
      ],
      resources: { requests: { cpu: "100m", memory: "50Mi" } },
      terminationMessagePolicy: "FallbackToLogsOnError",
      lifecycle: { postStart: { exec: { command: ["sh", "-c", INSTALL_CONFIG] } } },
      env: [
        { name: "POD_NAME", valueFrom: { fieldRef: { fieldPath: "metadata.name" } } },
        { name: "POD_NAMESPACE", valueFrom: { fieldRef: { fieldPath: "metadata.namespace" } } },
        ...access.env,
      ],
      securityContext: {
        privileged: false,
        capabilities: { add: ["NET_ADMIN", "NET_RAW"] },
      },
      volumeMounts: [run, { name: "cni", mountPath: "/etc/cni/net.d" }, config, access.mount],
    }],
    volumes: [
      { name: "run", hostPath: { path: "/run/flannel", type: "DirectoryOrCreate" } },
      { name: "cni", hostPath: { path: "/etc/cni/net.d", type: "DirectoryOrCreate" } },
      { name: "flannel-cfg", configMap: { name: "kube-flannel-cfg" } },
      access.volume,
    ],
  };
}
