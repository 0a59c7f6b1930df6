# deno-fmt-ignore-file
# mode: container
version: v1alpha1
machine:
  type: controlplane
  token: 328hom.uqjzh6jnn2eie9oi
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
  podCheckpointer:
    image: '...'
  coreDNS:
    image: registry.k8s.io/coredns/coredns:v1.14.7
  extraManifests:
    - https://www.example.com/manifest1.yaml
    - https://www.example.com/manifest2.yaml
  extraManifestHeaders:
    Token: "1234567"
    X-ExtraInfo: info
  adminKubeconfig:
    certLifetime: 1h0m0s
  allowSchedulingOnMasters: true
