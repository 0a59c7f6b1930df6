import { get, kubectl, type MakeRow, ofProcess, read, type Row, secret } from "./live_rows.ts";

/** Settings of Kubernetes from Talos 1.x. subnets_test.ts has those for networks. */
export function laterRows(row: MakeRow, running: MakeRow, server: string): Row[] {
  const kubelet = read("/etc/kubernetes/kubelet.yaml");
  const manifests = get("manifests");
  const pods = kubectl("pods", "-n", "kube-system");
  const cloud = { enabled: true, manifests: [`${server}/cloud`] };
  const admission = [{ name: "PodSecurity", configuration: { defaults: { warn: "privileged" } } }];
  return [
    row({ "machine.kubelet.extraConfig": { maxPods: 66 } }, kubelet, "maxPods: 66"),
    row({ "machine.kubelet.clusterDNS": ["192.0.2.54"] }, kubelet, "192.0.2.54"),
    row(
      { "machine.kubelet.defaultRuntimeSeccompProfileEnabled": false },
      kubelet,
      "seccompDefault: false",
    ),
    row({ "cluster.coreDNS.disabled": true }, manifests, /^(?![^]*id: \S*core-dns)/),
    row(
      { "cluster.externalCloudProvider": cloud },
      get("kcpc"),
      /external[^]*\/cloud|\/cloud[^]*external/,
    ),
    row(
      { "cluster.apiServer.admissionControl": admission },
      secret("admission-control-config.yaml"),
      "warn: privileged",
    ),
    row(
      { "cluster.apiServer.auditPolicy": { rules: [{ level: "None" }] } },
      secret("auditpolicy.yaml"),
      "level: None",
    ),
    running(
      { "cluster.apiServer.authentication": { jwt: [] } },
      secret("authentication.yaml"),
      "jwt:",
    ),
    ...["Labels", "Annotations", "Taints"].map((kind) =>
      running(
        { [`machine.node${kind}`]: { [`live.test/${kind}`]: "PreferNoSchedule" } },
        kubectl("nodes"),
        new RegExp(`live.test/${kind}(:|\n)`),
      )
    ),
    ...["apiServer", "controllerManager", "scheduler"].flatMap((name, i) => [
      running({ [`cluster.${name}.env`]: { LIVE: name } }, pods, `value: ${name}`),
      running({ [`cluster.${name}.resources`]: { requests: { cpu: `7${i}m` } } }, pods, `: 7${i}m`),
    ]),
    running(
      { "cluster.scheduler.config": { parallelism: 7 } },
      ofProcess(/\/kube-scheduler /, "cmdline"),
      "--config=",
    ),
    running(
      { "cluster.network.cni": { name: "flannel", flannel: { extraArgs: ["--iface=eth0"] } } },
      ofProcess(/flanneld/, "cmdline"),
      "--iface=eth0",
    ),
  ];
}
