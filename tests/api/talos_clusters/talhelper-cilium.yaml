# talhelper, as in the home lab templates: Cilium, a bond with a VLAN and a virtual IP, no workers.
args:
  - home
  - https://10.20.0.5:6443
  - --additional-sans=127.0.0.1,10.20.0.5,k8s.home.example
  - --install-image=factory.talos.dev/installer/4b3cd373a192c8469e859b7a0cfbed3ecc3577c4a2d346a37b0aeff9cd17cdb0:v1.12.6
  - --kubernetes-version=1.35.0
all: |
  machine:
    install:
      disk: { $patch: delete }
    files:
      - op: create
        path: /etc/cri/conf.d/20-customization.part
        content: |
          [plugins."io.containerd.cri.v1.images"]
            discard_unpacked_layers = false
      - op: overwrite
        path: /etc/nfsmount.conf
        permissions: 0o644
        content: |
          [ NFSMount_Global_Options ]
          nfsvers=4.2
          nconnect=16
    kubelet:
      extraConfig: { serializeImagePulls: false, maxPods: 150 }
      nodeIP: { validSubnets: [10.20.0.0/24] }
    network:
      nameservers: [10.20.0.1, 1.1.1.1]
      disableSearchDomain: true
    sysctls:
      fs.inotify.max_user_watches: "1048576"
      net.core.rmem_max: "7500000"
    time: { servers: [162.159.200.1, 162.159.200.123] }
    features:
      hostDNS: { forwardKubeDNSToHost: false }
  cluster:
    network:
      cni: { name: none }
      podSubnets: [10.42.0.0/16]
      serviceSubnets: [10.43.0.0/16]
  ---
  apiVersion: v1alpha1
  kind: HostnameConfig
  $patch: delete
controlplane: |
  machine:
    features:
      kubernetesTalosAPIAccess:
        enabled: true
        allowedRoles: ["os:admin"]
        allowedKubernetesNamespaces: [system-upgrade]
    nodeLabels:
      node.kubernetes.io/exclude-from-external-load-balancers: { $patch: delete }
  cluster:
    allowSchedulingOnControlPlanes: true
    apiServer:
      admissionControl: { $patch: delete }
      extraArgs: { enable-aggregator-routing: "true" }
    controllerManager: { extraArgs: { bind-address: 0.0.0.0 } }
    scheduler: { extraArgs: { bind-address: 0.0.0.0 } }
    coreDNS: { disabled: true }
    proxy: { disabled: true }
    etcd:
      advertisedSubnets: [10.20.0.0/24]
      extraArgs: { listen-metrics-urls: "http://0.0.0.0:2381" }
files:
  home-k8s-1.yaml:
    role: controlplane
    patch: |
      machine:
        install: { diskSelector: { serial: S64ANS0T510001 } }
        network:
          hostname: k8s-1
          interfaces:
            - interface: bond0
              bond:
                mode: 802.3ad
                lacpRate: fast
                deviceSelectors: [{ hardwareAddr: "58:47:ca:71:*", driver: i40e }]
              addresses: [10.20.0.11/24]
              routes: [{ network: 0.0.0.0/0, gateway: 10.20.0.1 }]
              mtu: 9000
              vip: { ip: 10.20.0.5 }
              vlans: [{ vlanId: 30, addresses: [10.30.0.11/24], mtu: 1500 }]
  home-k8s-2.yaml:
    role: controlplane
    patch: |
      machine:
        install: { diskSelector: { serial: S64ANS0T510002 } }
        network:
          hostname: k8s-2
          interfaces:
            - interface: bond0
              bond:
                mode: 802.3ad
                lacpRate: fast
                deviceSelectors: [{ hardwareAddr: "58:47:ca:72:*", driver: i40e }]
              addresses: [10.20.0.12/24]
              routes: [{ network: 0.0.0.0/0, gateway: 10.20.0.1 }]
              mtu: 9000
              vip: { ip: 10.20.0.5 }
              vlans: [{ vlanId: 30, addresses: [10.30.0.12/24], mtu: 1500 }]
  home-k8s-3.yaml:
    role: controlplane
    patch: |
      machine:
        install: { diskSelector: { serial: S64ANS0T510003 } }
        network:
          hostname: k8s-3
          interfaces:
            - interface: bond0
              bond:
                mode: 802.3ad
                lacpRate: fast
                deviceSelectors: [{ hardwareAddr: "58:47:ca:73:*", driver: i40e }]
              addresses: [10.20.0.13/24]
              routes: [{ network: 0.0.0.0/0, gateway: 10.20.0.1 }]
              mtu: 9000
              vip: { ip: 10.20.0.5 }
              vlans: [{ vlanId: 30, addresses: [10.30.0.13/24], mtu: 1500 }]
hosts: { k8s-1: home-k8s-1.yaml, k8s-2: home-k8s-2.yaml, k8s-3: home-k8s-3.yaml }
