description: The LVM tools, for TopoLVM and for Rook on logical volumes
packages:
  - lvm2
  - dmsetup
  - libaio1
  - libcap2
  - libdevmapper-event1.02.1
  - libdevmapper1.02.1
  - libgcrypt20
  - libgpg-error0
  - liblz4-1
  - liblzma5
  - libpcre2-8-0
  - libselinux1
  - libsystemd0
  - libudev1
  - libzstd1
files:
  - /usr/sbin/dmsetup
  - /usr/sbin/lvm
  # Overrides lvm.conf, so these settings still apply if machine.files replaces that file.
  - path: /etc/lvm/lvmlocal.conf
    content: |
      # The node runs no udev rules and no dmeventd, and has no thin_check or cache_check.
      activation {
        udev_sync = 0
        udev_rules = 0
        monitoring = 0
      }
      devices {
        obtain_device_list_from_udev = 0
      }
      global {
        thin_check_executable = ""
        cache_check_executable = ""
      }
  - { path: /usr/sbin/lvchange, link: lvm }
  - { path: /usr/sbin/lvconvert, link: lvm }
  - { path: /usr/sbin/lvcreate, link: lvm }
  - { path: /usr/sbin/lvdisplay, link: lvm }
  - { path: /usr/sbin/lvextend, link: lvm }
  - { path: /usr/sbin/lvreduce, link: lvm }
  - { path: /usr/sbin/lvremove, link: lvm }
  - { path: /usr/sbin/lvrename, link: lvm }
  - { path: /usr/sbin/lvresize, link: lvm }
  - { path: /usr/sbin/lvs, link: lvm }
  - { path: /usr/sbin/lvscan, link: lvm }
  - { path: /usr/sbin/pvchange, link: lvm }
  - { path: /usr/sbin/pvcreate, link: lvm }
  - { path: /usr/sbin/pvdisplay, link: lvm }
  - { path: /usr/sbin/pvmove, link: lvm }
  - { path: /usr/sbin/pvremove, link: lvm }
  - { path: /usr/sbin/pvresize, link: lvm }
  - { path: /usr/sbin/pvs, link: lvm }
  - { path: /usr/sbin/pvscan, link: lvm }
  - { path: /usr/sbin/vgchange, link: lvm }
  - { path: /usr/sbin/vgcreate, link: lvm }
  - { path: /usr/sbin/vgdisplay, link: lvm }
  - { path: /usr/sbin/vgextend, link: lvm }
  - { path: /usr/sbin/vgmknodes, link: lvm }
  - { path: /usr/sbin/vgreduce, link: lvm }
  - { path: /usr/sbin/vgremove, link: lvm }
  - { path: /usr/sbin/vgrename, link: lvm }
  - { path: /usr/sbin/vgs, link: lvm }
  - { path: /usr/sbin/vgscan, link: lvm }
