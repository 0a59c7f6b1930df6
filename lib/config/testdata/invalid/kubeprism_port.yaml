version: v1alpha1
machine:
  type: controlplane
  token: 328hom.uqjzh6jnn2eie9oi
  features:
    kubePrism: { enabled: true, port: 6443 }
cluster:
  controlPlane: { endpoint: "https://10.0.0.1:6443" }
