# deno-fmt-ignore-file
# mode: metal strict
version: v1alpha1
machine:
  type: controlplane
  token: 328hom.uqjzh6jnn2eie9oi
  install: { disk: /dev/sda }
  network:
    interfaces:
      - interface: eth0
        addresses: [10.0.0.5/24, 10.244.0.5/24]
        vlans: [{ vlanId: 7, cidr: 10.100.0.5/24 }]
cluster:
  controlPlane: { endpoint: "https://10.0.0.1:6443" }
  network: { podSubnets: [10.244.0.0/16], serviceSubnets: [10.96.0.0/12] }
