# One machine with the empty schematic, swap, a bridge for virtual machines, and tuning.
args:
  - solo
  - https://192.168.178.20:6443
  - --install-image=factory.talos.dev/metal-installer/376567988ad370138ad8b2698212367b8edcb69b5fd68c80be1f2ec7d603b4ba:v1.12.6
all: |
  machine:
    sysfs: { devices.system.cpu.cpu0.cpufreq.scaling_governor: powersave }
    nodeAnnotations: { note: "yes", port: "0123", empty: "" }
    features: { imageCache: { localEnabled: true } }
    kubelet:
      extraConfig: { memorySwap: { swapBehavior: LimitedSwap } }
  cluster:
    allowSchedulingOnControlPlanes: true
    network:
      cni: { name: flannel, flannel: { extraArgs: [--iface=br0] } }
    apiServer:
      resources: { requests: { cpu: 100m, memory: 512Mi } }
  ---
  apiVersion: v1alpha1
  kind: HostnameConfig
  auto: "off"
  hostname: solo
  ---
  apiVersion: v1alpha1
  kind: LinkAliasConfig
  name: lan
  selector: { match: 'mac(link.permanent_addr) == "00:e0:4c:68:00:01"' }
  ---
  apiVersion: v1alpha1
  kind: BridgeConfig
  name: br0
  links: [lan]
  ---
  apiVersion: v1alpha1
  kind: DHCPv4Config
  name: br0
  ---
  apiVersion: v1alpha1
  kind: EthernetConfig
  name: lan
  features: { tx-tcp-segmentation: false }
  ---
  apiVersion: v1alpha1
  kind: SwapVolumeConfig
  name: swap
  provisioning: { diskSelector: { match: system_disk }, minSize: 4GiB, maxSize: 4GiB }
  ---
  apiVersion: v1alpha1
  kind: ZswapConfig
  maxPoolPercent: 20
  ---
  apiVersion: v1alpha1
  kind: OOMConfig
  sampleInterval: 1s
  ---
  apiVersion: v1alpha1
  kind: ExistingVolumeConfig
  name: media
  discovery: { volumeSelector: { match: 'volume.partition_label == "media"' } }
files:
  controlplane.yaml: { role: controlplane }
nodes: [--control-planes, solo=192.168.178.20]
hosts: { solo: controlplane.yaml }
lost:
  SwapVolumeConfig/swap: removed SwapVolumeConfig swap
