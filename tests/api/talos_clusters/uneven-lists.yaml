# Proxmox machines whose lists overlap but differ, so that a patch merge would append to them. One
# worker is still on an older kubelet.
args: [pve, "https://10.1.0.11:6443", --talos-version=v1.10, --additional-sans=pve.example]
all: |
  machine:
    install: { extraKernelArgs: [console=ttyS0], wipe: true }
    network: { nameservers: [10.1.0.1] }
    time: { servers: [10.1.0.1] }
    kernel: { modules: [{ name: br_netfilter }] }
    sysctls: { vm.max_map_count: "262144" }
  cluster:
    network:
      podSubnets: [10.244.0.0/16, "fd00:10:244::/56"]
      serviceSubnets: [10.96.0.0/12, "fd00:10:96::/112"]
files:
  cp.yaml:
    role: controlplane
    patch: |
      machine:
        certSANs: [cp.pve.example]
        network:
          interfaces:
            - deviceSelector: { physical: true }
              addresses: [10.1.0.11/24, "fd00:1::11/64"]
              routes: [{ network: 0.0.0.0/0, gateway: 10.1.0.1 }]
  big.yaml:
    role: worker
    patch: |
      machine:
        install: { extraKernelArgs: [hugepages=1024] }
        kernel: { modules: [{ name: vfio_pci }] }
        sysctls: { vm.max_map_count: "1048576" }
        disks: [{ device: /dev/sdb, partitions: [{ mountpoint: /var/mnt/data }] }]
        network:
          nameservers: [8.8.8.8]
          interfaces:
            - deviceSelector: { physical: true }
              addresses: [10.1.0.21/24, "fd00:1::21/64"]
              routes: [{ network: 0.0.0.0/0, gateway: 10.1.0.1 }]
  old.yaml:
    role: worker
    patch: |
      machine:
        kubelet: { image: "ghcr.io/siderolabs/kubelet:v1.35.0" }
        time: { servers: [pool.ntp.org] }
        sysctls:
          vm.max_map_count: { $patch: delete }
        network:
          interfaces:
            - deviceSelector: { physical: true }
              addresses: [10.1.0.22/24, "fd00:1::22/64"]
              routes: [{ network: 0.0.0.0/0, gateway: 10.1.0.1 }]
