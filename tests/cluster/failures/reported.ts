/** Failures from public reports, chosen and written without knowledge of how `why` works. */
import assert from "node:assert/strict";
import type { PatchOperation } from "$lib/config/mod.ts";
import { TOOLS } from "../../addons/images.ts";
import { savedConfig, WORKER } from "../_cases.ts";
import { Shop, shopObject, webServer, workload } from "../_shop.ts";
import { bootWith, set } from "../_why.ts";
import { type ContainerCluster, eventually } from "../containers.ts";
import * as cause from "./causes.ts";
import type { Failure } from "./row.ts";

const ON_WORKER = /10\.0\.2\.16|worker-1/;
const ENFORCE = "label namespace shop --overwrite pod-security.kubernetes.io/enforce";

/** Sets a field of an object in kube-system or of the cluster, and sets it back afterwards. */
function replace(object: string, path: string, value: unknown, before: unknown): cause.Cause {
  return async (cluster, undo) => {
    const send = async (value: unknown) => {
      const patch = JSON.stringify([{ op: "add", path, value }]);
      await cause.system(cluster, "patch", object, "--type=json", "-p", patch);
    };
    await send(value);
    undo.defer(() => send(before));
  };
}

/** Gives the program of a DaemonSet a flag, instead of those whose names start like it. */
function setFlag(daemonSet: string, flag: string, value: string): cause.Cause {
  return async (cluster, undo) => {
    const object = `daemonset/${daemonSet}`;
    const { containers } = (await cluster.kubectl.get("-n", "kube-system", object))
      .spec.template.spec;
    const [first, ...rest] = containers;
    const others = (words: string[] = []) => words.filter((word) => !word.startsWith(flag));
    const args = [...others(first.args), `${flag}=${value}`];
    const changed = [{ ...first, command: others(first.command), args }, ...rest];
    await replace(object, "/spec/template/spec/containers", changed, containers)(cluster, undo);
  };
}

/** Replaces the pods of flannel after a change, and again after the change is undone. */
function withNewFlannel(change: cause.Cause): cause.Cause {
  return async (cluster, undo) => {
    const { spec } = await cluster.kubectl.get("-n", "kube-system", "daemonset/kube-flannel");
    const labels = Object.entries(spec.selector.matchLabels).map((pair) => pair.join("=")).join();
    const restart = async () => void await cause.system(cluster, "delete", "pods", "-l", labels);
    undo.defer(restart);
    await change(cluster, undo);
    await restart();
  };
}

function bootWorker(...patch: PatchOperation[]): cause.Cause {
  return async (cluster, undo) => {
    await bootWith(cluster, WORKER, patch);
    const wrong = await savedConfig(cluster, WORKER);
    undo.defer(async () => {
      if (await savedConfig(cluster, WORKER) === wrong) await bootWith(cluster, WORKER, []);
    });
  };
}

function onlyWorker(cluster: ContainerCluster): object {
  return { nodeSelector: { "kubernetes.io/hostname": cluster.node(WORKER).name } };
}

function webTargetPort(port: number): string {
  const patch = [{ op: "replace", path: "/spec/ports/0/targetPort", value: port }];
  return `-n shop patch service web --type=json -p ${JSON.stringify(patch)}`;
}

const updateWithHostPort: cause.Cause = async (cluster, undo) => {
  const gateway = workload("gateway", {
    script: webServer("8088"),
    pod: { hostNetwork: true, ...onlyWorker(cluster) },
    container: { ports: [{ containerPort: 8088, hostPort: 8088 }] },
  });
  const shop = new Shop(cluster);
  await cause.create(gateway)(cluster, undo);
  await shop.untilReady([gateway]);
  await shop.kubectl("set", "env", "deployment/gateway", "VERSION=2");
};

const addFaultyPolicy: cause.Cause = async (cluster, undo) => {
  const name = "team-label";
  const add = async (kind: string, spec: object) => {
    const apiVersion = "admissionregistration.k8s.io/v1";
    await cluster.kubectl.apply({ apiVersion, kind, metadata: { name }, spec });
    undo.defer(async () => {
      await cluster.kubectl.print(["delete", kind, name, "--ignore-not-found"]);
    });
  };
  const pods = { apiGroups: [""], apiVersions: ["v1"], resources: ["pods"] };
  await add("ValidatingAdmissionPolicy", {
    failurePolicy: "Fail",
    matchConstraints: { resourceRules: [{ ...pods, operations: ["CREATE"] }] },
    validations: [{ expression: "object.metadata.labels.team != 'retired'" }],
  });
  await add("ValidatingAdmissionPolicyBinding", { policyName: name, validationActions: ["Deny"] });
  await eventually(async () => {
    const { stderr } = await cluster.kubectl
      .run(["-n", "shop", "run", "trial", "--image", TOOLS, "--dry-run=server"]);
    assert.match(stderr, /team-label/);
  });
};

const narrowFlannelRole: cause.Cause = async (cluster, undo) => {
  const roles = await cause.system(cluster, "get", "clusterroles", "-o", "name");
  const role = roles.split("\n").find((name) => name.includes("flannel"));
  assert.ok(role, "flannel has no ClusterRole");
  const { rules } = await cluster.kubectl.get(role);
  const withoutGet = rules
    .map((rule: { verbs: string[] }) => ({
      ...rule,
      verbs: rule.verbs.filter((verb) => verb !== "get"),
    }))
    .filter((rule: { verbs: string[] }) => rule.verbs.length > 0);
  assert.notDeepEqual(withoutGet, rules);
  await replace(role, "/rules", withoutGet, rules)(cluster, undo);
};

const deleteHeldNamespace: cause.Cause = async (cluster, undo) => {
  const { kubectl } = cluster;
  await kubectl.print(["create", "namespace", "search"]);
  undo.defer(async () => {
    const patch = JSON.stringify({ metadata: { finalizers: null } });
    // The repair may have removed it.
    await kubectl.run(["-n", "search", "patch", "configmap/index", "--type=merge", "-p", patch]);
    await kubectl.print(["delete", "namespace", "search", "--ignore-not-found", "--timeout=90s"]);
  });
  await kubectl.apply({
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { name: "index", namespace: "search", finalizers: ["operator.example/cleanup"] },
  });
  await kubectl.print(["delete", "namespace", "search", "--wait=false"]);
};

/** The node may bring the tunnel of flannel up again before the other one has the port. */
const takeTunnelPort: cause.Cause = (cluster, undo) =>
  eventually(() =>
    cause.inTurn(cause.ip("link set flannel.1 down"), cause.ip("link set cilium_vxlan up"))(
      cluster,
      undo,
    )
  );

export const REPORTED_FAILURES: readonly Failure[] = [
  // https://github.com/sentry-kubernetes/charts/issues/1433
  // The Secret exists, but its key has another name than the chart expects.
  {
    title: "a variable names a key that its Secret lacks",
    cause: cause.create(
      shopObject("v1", "Secret", "database", { stringData: { password: "example" } }),
      workload("tracker", {
        container: {
          env: [{
            name: "PASSWORD",
            valueFrom: { secretKeyRef: { name: "database", key: "postgresql-password" } },
          }],
        },
      }),
    ),
    place: /shop\/(tracker|database)/,
    says: /^(?=.*postgresql-password)(?=.*secret)/is,
    repair: "command",
    edit: "s/key: postgresql-password/key: password/",
  },
  // https://github.com/yonahd/kor/issues/588
  // The kubelet refuses to create the container, so there is no log.
  {
    title: "a pod must not run as root, but its image does",
    cause: cause.create(workload("hardened", { pod: { securityContext: { runAsNonRoot: true } } })),
    place: /shop\/hardened/,
    says: /runAsNonRoot|runs? as root/i,
    repair: "command",
    edit: "s/runAsNonRoot: true/runAsUser: 1000/",
  },
  // https://github.com/kubernetes/kubernetes/issues/20677
  // The Service has ready endpoints, but they refuse every connection.
  {
    title: "a Service sends to a port on which its pods do not listen",
    cause: cause.kubectl(webTargetPort(8084), webTargetPort(8080)),
    place: /shop\/web|Service "?web/i,
    says: /target.?port|\b8084\b/i,
    repair: "command",
    edit: "s/targetPort: 8084/targetPort: 8080/",
  },
  // https://github.com/docker/for-mac/issues/2646
  // The pod asks the name server of the node, which knows no Service.
  {
    title: "a hostNetwork pod cannot resolve a Service",
    cause: cause.create(workload("collector", {
      script: "wget -qO /dev/null http://web/ && exec sleep 86400",
      pod: { hostNetwork: true },
    })),
    place: /shop\/collector/,
    says: /dnsPolicy|ClusterFirstWithHostNet|host.?network.*(DNS|resolv|name server)/is,
    repair: "command",
    edit: "s/dnsPolicy: ClusterFirst$/dnsPolicy: ClusterFirstWithHostNet/",
  },
  // https://github.com/newrelic/nri-kubernetes/issues/356
  // The new pod waits for the port, and the old one keeps it until the new one is ready.
  {
    title: "an update waits for the host port of the pod that it replaces",
    cause: updateWithHostPort,
    place: /shop\/gateway/,
    says: /free ports|host.?port|port 8088/i,
    repair: "command",
    edit: "s/maxUnavailable: 25%/maxUnavailable: 1/",
  },
  // https://github.com/siderolabs/talos/issues/8001
  // The DaemonSet of an add-on is accepted, but none of its pods.
  {
    title: "the pod security of a namespace refuses a storage add-on",
    cause: cause.inTurn(
      cause.kubectl(`${ENFORCE}=baseline`, `${ENFORCE}=privileged`),
      cause.create(workload("storage", {
        kind: "DaemonSet",
        pod: { hostNetwork: true, volumes: [{ name: "logs", hostPath: { path: "/var/log" } }] },
        container: { volumeMounts: [{ name: "logs", mountPath: "/logs", readOnly: true }] },
      })),
    ),
    place: /shop\/storage|namespace\W+shop/i,
    says: /PodSecurity.*the privileged level .* root access/,
    neverAdvises: /kubectl label/,
    repair: "command",
    edit: "/hostNetwork: true/d; s/- hostPath:/- emptyDir: {}/; \\,path: /var/log,,+1d",
  },
  // https://github.com/cloudnative-pg/plugin-barman-cloud/issues/364
  // The expression reads a field that most pods lack, and its error counts as a denial.
  {
    title: "the expression of an admission policy fails for new pods",
    cause: cause.inTurn(addFaultyPolicy, cause.create(workload("orders"))),
    place: /team-label/,
    says: /no such key.*check the object or policy named in the error/,
    // The advice has no command for an object that only an error message names.
    repair: "outside",
  },
  // https://github.com/voxpupuli/puppet-k8s/pull/126
  // Its role has lost the verb `get`, so flannel exits at each start.
  {
    title: "flannel may not read its own pod",
    cause: withNewFlannel(narrowFlannelRole),
    place: /flannel/,
    says: /forbidden|cannot get|cluster.?role|RBAC|rights|permission/i,
    repair: "command",
  },
  // https://github.com/opsnull/follow-me-install-kubernetes-cluster/issues/343
  // The name of the interface was copied from a guide for other machines.
  {
    title: "flannel is told to use an interface that does not exist",
    cause: setFlag("kube-flannel", "--iface", "ens192"),
    place: /flannel/,
    says: /ens192|--iface|(find|no|valid|missing|unknown)\b.{0,30}interface/i,
    repair: "command",
    edit: "/- --iface=ens192/d",
  },
  // https://github.com/tkestack/tke/issues/1279
  // The old device holds the UDP port, so flannel cannot bring its own up.
  {
    title: "a removed Cilium has left its tunnel on the port of flannel",
    cause: withNewFlannel(cause.inTurn(
      cause.ip(
        "link add cilium_vxlan type vxlan external dstport 4789",
        "link delete cilium_vxlan",
      ),
      takeTunnelPort,
    )),
    place: ON_WORKER,
    says: /cilium_vxlan|already in use|4789.*(taken|in use)|(holds|taken|uses).*4789/i,
    node: WORKER,
    repair: "outside",
  },
  // https://github.com/kubernetes/kubernetes/issues/57144
  // Its old rules stay, but it hears of no new Service or endpoint.
  {
    title: "kube-proxy has an outdated API server address",
    cause: setFlag("kube-proxy", "--master", "https://10.0.2.99:6443"),
    place: /kube-proxy/,
    says: /10\.0\.2\.99|--master|(cannot|not|fails? to) (reach|connect).{0,30}API.?server/i,
    repair: "command",
    edit: "/- --master=/d",
  },
  // https://github.com/kubernetes/release/issues/188
  // CoreDNS is healthy, but the pods of the worker ask an address that no Service has.
  {
    title: "the kubelet gives pods the wrong cluster DNS address",
    cause: bootWorker(set("/machine/kubelet/clusterDNS", ["10.96.0.53"])),
    place: ON_WORKER,
    says: /clusterDNS|cluster-dns|10\.96\.0\.53/,
    node: WORKER,
    // No single command does it: running pods keep the address until they are replaced.
    repair: "outside",
  },
  // https://github.com/k8gb-io/k8gb/issues/423
  // CoreDNS was moved to an unprivileged port. It is ready, but its Service still sends to 53.
  {
    title: "CoreDNS listens on another port than its Service expects",
    cause: cause.editCorefile(/:53\b/, ":5353"),
    place: /coredns|kube-dns/i,
    says: /5353|Corefile|config.?map|not listen|target.?port/i,
    repair: "command",
    edit: "s/:5353/:53/",
  },
  // https://github.com/cozystack/ansible-cozystack/issues/64
  // The node looks empty, but new pods stay pending. A low limit stands in for many pods.
  {
    title: "the worker has reached its limit of pods",
    cause: cause.inTurn(
      bootWorker(set("/machine/kubelet/extraArgs", { "max-pods": "10" })),
      (cluster, undo) =>
        cause.create(workload("queue", { replicas: 8, pod: onlyWorker(cluster) }))(cluster, undo),
    ),
    place: /10\.0\.2\.16|worker-1|shop\/queue/,
    says: /too many pods|max.?pods|limit of (\d+ )?pods|pod (limit|capacity)/i,
    // The user has to choose between another node, fewer pods and a higher limit.
    repair: "outside",
  },
  // https://github.com/opensearch-project/opensearch-k8s-operator/issues/976
  // The operator is gone before its objects, so nothing can be installed there again.
  {
    title: "a finalizer without its operator keeps a namespace terminating",
    cause: deleteHeldNamespace,
    place: /namespaces?\W+search|search\/index/i,
    says: /finalizer/i,
    repair: "command",
    edit: "\\,- operator.example/cleanup,d",
  },
];
