# The licences of ZFS and Linux conflict, so no release has this extension. Only a build with
# `--extension zfs` compiles it.
description: OpenZFS, for pods that use the host's zfs and zpool, such as OpenEBS
architectures: [amd64]
packages:
  - zfsutils-linux
  - dash
  - libcom-err2
  - libgssapi-krb5-2
  - libk5crypto3
  - libkeyutils1
  - libkrb5-3
  - libkrb5support0
  - libnvpair3linux
  - libssl3
  - libtirpc3
  - libudev1
  - libuutil3linux
  - libzfs6linux
  - zlib1g
build:
  package: zfs-dkms
  configure:
    - --disable-dependency-tracking
    - --with-config=kernel
    - --with-linux={kernelSource}
    - --with-linux-obj={kernelBuild}
  modules: [module/spl.ko, module/zfs.ko]
files:
  - /usr/sbin/zfs
  - /usr/sbin/zpool
  - /usr/bin/dash
services:
  - name: zfs
    # A service cannot mount, hence -N. After the import, its log shows the errors of the pools.
    command:
      - /usr/bin/dash
      - -c
      - zpool import -a -N -o cachefile=none && exec zpool events -f -H
    user: root
    capabilities: [SYS_ADMIN]
    reads: [/run/udev]
    # It only reads the disks, but finds no pool without an ioctl for their size.
    writes: [/dev]
    runs: [/usr/sbin/zpool]
    devices: [/dev/zfs]
