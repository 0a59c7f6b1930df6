description: iscsid and iscsiadm, for Longhorn and other iSCSI volumes
packages:
  - open-iscsi
  - libcap2
  - libgcrypt20
  - libgpg-error0
  - libisns0
  - libkmod2
  - liblz4-1
  - liblzma5
  - libmount1
  - libopeniscsiusr
  - libpcre2-8-0
  - libselinux1
  - libssl3
  - libsystemd0
  - libzstd1
files:
  - /usr/sbin/iscsiadm
  - /usr/sbin/iscsid
  # Debian's file has the built-in values, and starts iscsid with systemctl.
  - { path: /etc/iscsi/iscsid.conf, content: "node.startup = manual\n" }
  # Debian keeps the known targets in /etc, which is read-only.
  - { path: /etc/iscsi/fw, link: /var/lib/iscsi/fw }
  - { path: /etc/iscsi/ifaces, link: /var/lib/iscsi/ifaces }
  - { path: /etc/iscsi/isns, link: /var/lib/iscsi/isns }
  - { path: /etc/iscsi/nodes, link: /var/lib/iscsi/nodes }
  - { path: /etc/iscsi/send_targets, link: /var/lib/iscsi/send_targets }
  - { path: /etc/iscsi/static, link: /var/lib/iscsi/static }
services:
  - name: iscsid
    command: [/usr/sbin/iscsid, --foreground]
    # It scans for disks through files in /sys that belong to root.
    user: root
    # The first two are for the kernel's iSCSI interface, the third binds a session to a card.
    # The others keep it running when memory is scarce and a disk waits for it.
    capabilities: [SYS_ADMIN, NET_ADMIN, NET_RAW, IPC_LOCK, SYS_NICE, SYS_RESOURCE]
    reads: [/etc/iscsi]
    writes:
      - /run/lock/iscsi
      - /sys/devices
      - /var/lib/iscsi/fw
      - /var/lib/iscsi/ifaces
      - /var/lib/iscsi/isns
      - /var/lib/iscsi/nodes
      - /var/lib/iscsi/send_targets
      - /var/lib/iscsi/static
# For volumes of the type iscsi. The kubelet scans for their disks and removes them.
kubelet:
  programs: [iscsiadm]
  writes: [/sys/devices]
