# deno-fmt-ignore-file
# mode: container strict
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
  backup:
    interval: 10s
    recipients: [ssh-ed25519 AAAA]
    s3: {endpoint: s3.example.com, region: us east, bucket: "s3://b", prefix: a/../b}
