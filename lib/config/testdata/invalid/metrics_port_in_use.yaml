# deno-fmt-ignore-file
# mode: container
version: v1alpha1
machine:
  type: join
  metrics: {port: 6443, address: node.example}
  token: 328hom.uqjzh6jnn2eie9oi
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
