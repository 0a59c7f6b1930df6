# deno-fmt-ignore-file
# mode: container apply
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  pods:
    - {apiVersion: apps/v1, kind: Deployment}
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
