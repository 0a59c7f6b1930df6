# deno-fmt-ignore-file
# mode: metal
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  install:
    disk: /dev/nvme0n1
    extraKernelArgs:
      - console=ttyS1
      - panic=10
      - ip=10.0.0.5::10.0.0.1:255.255.255.0:w-1:eth0:static
      - ip=10.0.0.5/24::10.0.0.1
    image: talos.invalid/installer:v0.1.0
    bootloader: true
    wipe: false
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
