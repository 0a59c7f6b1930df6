# deno-fmt-ignore-file
# mode: container
---
kind: something
version: v1
spec: {a: 1}
---
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
---
machine: {type: init}
