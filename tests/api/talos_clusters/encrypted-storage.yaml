# Encrypted system volumes, Secure Boot, and user volumes for Longhorn on two of three workers.
args:
  - vault
  - https://192.168.7.10:6443
  - --install-image=factory.talos.dev/metal-installer-secureboot/613e1592b2da41ae5e265e8789429f22e121aab91cb4deb6bc3c0b6262961245:v1.12.6
all: |
  apiVersion: v1alpha1
  kind: VolumeConfig
  name: STATE
  encryption: { provider: luks2, keys: [{ slot: 0, nodeID: {} }] }
  ---
  apiVersion: v1alpha1
  kind: VolumeConfig
  name: EPHEMERAL
  provisioning: { maxSize: 100GiB }
  encryption:
    provider: luks2
    keys: [{ slot: 0, static: { passphrase: SECRET-ephemeral-passphrase } }]
worker: |
  machine:
    kernel: { modules: [{ name: dm_crypt }, { name: nvme_tcp }] }
    kubelet:
      extraMounts:
        - destination: /var/mnt/longhorn
          source: /var/mnt/longhorn
          type: bind
          options: [bind, rshared, rw]
files:
  cp.yaml:
    role: controlplane
    patch: |
      apiVersion: v1alpha1
      kind: LinkConfig
      name: eno1
      addresses: [{ address: 192.168.7.10/24 }]
      routes: [{ gateway: 192.168.7.1 }]
  store1.yaml:
    role: worker
    patch: |
      apiVersion: v1alpha1
      kind: LinkConfig
      name: eno1
      addresses: [{ address: 192.168.7.21/24 }]
      routes: [{ gateway: 192.168.7.1 }]
      ---
      apiVersion: v1alpha1
      kind: UserVolumeConfig
      name: longhorn
      provisioning:
        diskSelector: { match: 'disk.transport == "nvme" && !system_disk' }
        minSize: 500GB
      encryption:
        provider: luks2
        keys: [{ slot: 0, static: { passphrase: SECRET-passphrase-of-store1 } }]
  store2.yaml:
    role: worker
    patch: |
      apiVersion: v1alpha1
      kind: LinkConfig
      name: eno1
      addresses: [{ address: 192.168.7.22/24 }]
      routes: [{ gateway: 192.168.7.1 }]
      ---
      apiVersion: v1alpha1
      kind: UserVolumeConfig
      name: longhorn
      provisioning:
        diskSelector: { match: 'disk.transport == "nvme" && !system_disk' }
        minSize: 500GB
      encryption:
        provider: luks2
        keys: [{ slot: 0, static: { passphrase: SECRET-passphrase-of-store2 } }]
  compute.yaml:
    role: worker
    patch: |
      apiVersion: v1alpha1
      kind: LinkConfig
      name: eno1
      addresses: [{ address: 192.168.7.23/24 }]
      routes: [{ gateway: 192.168.7.1 }]
