# deno-fmt-ignore-file
# mode: metal
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  install:
    diskSelector: { type: tape }
  kernel:
    modules:
      - { name: ../nbd, parameters: ["=4"] }
  disks:
    - { device: /dev/sdb, partitions: [{ mountpoint: /var/mnt/data }] }
  systemDiskEncryption:
    state:
      keys:
        - { slot: 0, tpm: { options: { pcrs: [7, 11] } }, lockToState: true }
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: data
provisioning: { maxSize: 1GiB }
---
apiVersion: v1alpha1
kind: RawVolumeConfig
name: osd_1
