# deno-fmt-ignore-file
# mode: container
version: v1alpha1
machine:
  type: controlplane
  token: 328hom.uqjzh6jnn2eie9oi
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
  apiServer:
    admissionControl: [{name: PodSecurity}]
  network:
    cni:
      name: none
      flannel: {kubeNetworkPoliciesEnabled: true}
