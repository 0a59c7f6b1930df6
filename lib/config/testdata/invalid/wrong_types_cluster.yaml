# deno-fmt-ignore-file
# mode: container
version: v1alpha1
machine:
  type: join
cluster:
  controlPlane: {endpoint: "https://a", localAPIServerPort: six}
  network: {cni: {urls: a, flannel: {kubeNetworkPoliciesEnabled: 1}}, podSubnets: 10.0.0.0/8, serviceSubnets: 10.0.0.0/8}
  ca: {crt: "?", key: "?"}
  aggregatorCA: {crt: "?", key: "?"}
  serviceAccount: {key: "?"}
  apiServer: {extraArgs: text, certSANs: text, extraVolumes: [{readonly: 1}]}
  controllerManager: {extraArgs: text, extraVolumes: [{readonly: 1}]}
  proxy: {disabled: 1, extraArgs: text}
  scheduler: {extraArgs: text, extraVolumes: [{readonly: 1}]}
  etcd: {ca: {crt: "?", key: "?"}, extraArgs: text}
  extraManifests: text
  extraManifestHeaders: text
  adminKubeconfig: {certLifetime: 1 year}
  allowSchedulingOnMasters: 1
