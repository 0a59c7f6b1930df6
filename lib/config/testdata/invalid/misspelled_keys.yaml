# deno-fmt-ignore-file
# mode: metal
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  netwrok:
    hostname: a
  install:
    diks: /dev/sda
    disk: /dev/sda
  network:
    interfaces:
      - interface: wg0
        wireguardConfig: {}
        bond: {interfaces: [], mode: active-backup, lacprate: slow}
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
  discovery: {enabled: true}
