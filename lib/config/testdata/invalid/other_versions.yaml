# mode: metal
version: v1alpha1
machine:
  type: controlplane
  token: 328hom.uqjzh6jnn2eie9oi
  install:
    disk: /dev/sda
    image: example.org/siderolabs/installer:v1.7.0
  network:
    interfaces: [{ interface: eth0, dhcp: true, mtu: 50 }]
  registries:
    config:
      "*": { auth: { username: reader, password: secret } }
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
  network:
    podSubnets: [10.244.0.0/16, 10.245.0.0/16]
    serviceSubnets: [10.244.0.0/20, "fd00::/112"]
