# deno-fmt-ignore-file
# mode: container
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  kubelet:
    image: talos.invalid/kubelet:v1.35.4
    extraArgs:
      feature-gates: AllBeta=true
      --node-labels: a=b
    extraMounts:
      - destination: /var/lib/example
        type: bind
        source: /var/lib/example
        options:
          - rshared
          - rw
    registerWithFQDN: true
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
