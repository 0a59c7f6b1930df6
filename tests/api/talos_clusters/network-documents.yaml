# The network documents of Talos 1.12, with a firewall.
args: [rack, "https://172.16.0.100:6443", --install-disk=/dev/nvme0n1]
all: |
  apiVersion: v1alpha1
  kind: ResolverConfig
  nameservers: [{ address: 172.16.0.1 }, { address: 9.9.9.9 }]
  ---
  apiVersion: v1alpha1
  kind: TimeSyncConfig
  ntp: { servers: [172.16.0.1] }
  ---
  apiVersion: v1alpha1
  kind: StaticHostConfig
  name: 172.16.0.2
  hostnames: [nas, nas.rack.example]
  ---
  apiVersion: v1alpha1
  kind: NetworkDefaultActionConfig
  ingress: block
  ---
  apiVersion: v1alpha1
  kind: NetworkRuleConfig
  name: cluster-tcp
  portSelector: { ports: [10250, 50000-50001], protocol: tcp }
  ingress: [{ subnet: 172.16.0.0/24 }]
  ---
  apiVersion: v1alpha1
  kind: NetworkRuleConfig
  name: vxlan
  portSelector: { ports: [4789], protocol: udp }
  ingress: [{ subnet: 172.16.0.0/24 }]
controlplane: |
  apiVersion: v1alpha1
  kind: NetworkRuleConfig
  name: cluster-tcp
  portSelector: { ports: [10250, 50000-50001, 2379-2380, 6443], protocol: tcp }
  ---
  apiVersion: v1alpha1
  kind: Layer2VIPConfig
  name: 172.16.0.100
  link: bond0
files:
  cp1.yaml:
    role: controlplane
    patch: |
      apiVersion: v1alpha1
      kind: HostnameConfig
      auto: "off"
      hostname: cp1.rack.example
      ---
      apiVersion: v1alpha1
      kind: BondConfig
      name: bond0
      links: [enp1s0, enp2s0]
      bondMode: active-backup
      addresses: [{ address: 172.16.0.11/24 }]
      routes: [{ gateway: 172.16.0.1 }]
  cp2.yaml:
    role: controlplane
    patch: |
      apiVersion: v1alpha1
      kind: HostnameConfig
      auto: "off"
      hostname: cp2.rack.example
      ---
      apiVersion: v1alpha1
      kind: BondConfig
      name: bond0
      links: [enp1s0, enp2s0]
      bondMode: active-backup
      addresses: [{ address: 172.16.0.12/24 }]
      routes: [{ gateway: 172.16.0.1 }]
  cp3.yaml:
    role: controlplane
    patch: |
      apiVersion: v1alpha1
      kind: HostnameConfig
      auto: "off"
      hostname: cp3.rack.example
      ---
      apiVersion: v1alpha1
      kind: BondConfig
      name: bond0
      links: [enp1s0, enp2s0]
      bondMode: active-backup
      addresses: [{ address: 172.16.0.13/24 }]
      routes: [{ gateway: 172.16.0.1 }]
  w1.yaml:
    role: worker
    patch: |
      apiVersion: v1alpha1
      kind: HostnameConfig
      auto: "off"
      hostname: w1.rack.example
      ---
      apiVersion: v1alpha1
      kind: BondConfig
      name: bond0
      links: [enp1s0, enp2s0]
      bondMode: active-backup
      addresses: [{ address: 172.16.0.21/24 }]
      routes: [{ gateway: 172.16.0.1 }]
      ---
      apiVersion: v1alpha1
      kind: VLANConfig
      name: bond0.40
      vlanID: 40
      parent: bond0
      addresses: [{ address: 172.16.40.21/24 }]
  w2.yaml:
    role: worker
    patch: |
      apiVersion: v1alpha1
      kind: HostnameConfig
      auto: "off"
      hostname: w2.rack.example
      ---
      apiVersion: v1alpha1
      kind: BondConfig
      name: bond0
      links: [enp1s0, enp2s0]
      bondMode: active-backup
      addresses: [{ address: 172.16.0.22/24 }]
      routes: [{ gateway: 172.16.0.1 }]
      ---
      apiVersion: v1alpha1
      kind: VLANConfig
      name: bond0.40
      vlanID: 40
      parent: bond0
      addresses: [{ address: 172.16.40.22/24 }]
hosts:
  cp1.rack.example: cp1.yaml
  cp2.rack.example: cp2.yaml
  cp3.rack.example: cp3.yaml
  w1.rack.example: w1.yaml
  w2.rack.example: w2.yaml
