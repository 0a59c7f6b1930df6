# deno-fmt-ignore-file
# mode: container apply
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
  token: abc.def
  aescbcEncryptionSecret: c2hvcnQ=
  secretboxEncryptionSecret: c2hvcnQ=
  encryptionKeys:
    - { provider: aesgcm, name: a }
    - { provider: aescbc, name: "" }
    - { provider: aescbc, name: c, secret: c2hvcnQ= }
