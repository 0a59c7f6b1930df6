description: fstrim and other programs of util-linux, for storage add-ons
packages: [util-linux, libmount1, libpcre2-8-0, libselinux1, libsmartcols1, libudev1]
files:
  - /usr/bin/findmnt
  - /usr/bin/lsblk
  - /usr/bin/nsenter
  - /usr/sbin/blkid
  - /usr/sbin/blockdev
  - /usr/sbin/fstrim
# On Talos, Longhorn takes the mounts of the kubelet for those of the host.
kubelet:
  programs: [fstrim]
