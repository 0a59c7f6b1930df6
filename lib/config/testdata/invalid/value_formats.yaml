# deno-fmt-ignore-file
# mode: metal
version: v1alpha1
machine:
  type: controlplan
  token: 328hom.uqjzh6jnn2eie9oi
  certSANs: [10.8.0.11, "10.8.0.11:50000", "https://api.lab.example:50000"]
  install:
    disk: sda
    extraKernelArgs: [pti=off, "quiet talos.platform=packet"]
    bootloader: false
    image: "installer v0.1.0"
  disks:
    - device: sdb
    - partitions: [{ mountpoint: /var/mnt/a }]
  files:
    - { path: /var/a, op: create, permissions: 644, content: a }
  env:
    PATH: /opt/bin
    "a=b": c
    http_proxy: "ftp://10.0.0.1"
  kubelet:
    image: "kubelet v1.35.4"
    extraMounts:
      - { destination: var/lib/a, type: bind, source: /var/lib/a, options: [rw] }
  network:
    hostname: node_1
    interfaces:
      - interface: "eth0:1"
        dhcp: true
        addresses: [10.0.0.300/24]
        vlans: [{ vlanId: 5, addresses: [10.0.0.1/33] }]
      - interface: bond0
        bond:
          interfaces: ["a very long name of an interface"]
          mode: "4"
          arpValidate: a
          arpAllTargets: a
          primaryReselect: a
          failOverMac: a
          xmitHashPolicy: layer4
          lacpRate: "1"
          adSelect: a
          adActorSystem: a
      - interface: wg0
        wireguard: { peers: [{ endpoint: "2001:db8::1:51820" }] }
    extraHostEntries: [{ ip: 10.0.0.1, aliases: ["a b"] }]
  registries:
    mirrors:
      "https://docker.io": { endpoints: ["10.8.0.5:5000", "ftp://user:secret@hub.lab.example"] }
    config:
      "https://registry.local/v2": { auth: { identityToken: token } }
  sysctls:
    "../kernel.panic": "1"
  time:
    servers: ["ntp.lab.example:123"]
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
    localAPIServerPort: 70000
  network:
    podSubnets: [10.244.0.0]
    serviceSubnets: [10.96.0.0/31]
    cni: { name: flannel, urls: [cni.yaml] }
  adminKubeconfig: { certLifetime: -1s }
  apiServer:
    image: "a b"
    certSANs: ["kube.lab.example/"]
    extraVolumes: [{ hostPath: a, mountPath: b }]
  controllerManager:
    image: "a b"
    extraVolumes: [{ hostPath: a, mountPath: b }]
  scheduler:
    image: "a b"
    extraVolumes: [{ hostPath: a, mountPath: b }]
  proxy: { image: "a b", mode: iptable }
  coreDNS: { image: "a b" }
  etcd: { image: "a b" }
  extraManifests: ["manifest.yaml"]
  extraManifestHeaders: { "bad name": "x" }
