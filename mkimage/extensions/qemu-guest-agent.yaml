description: Reports IP addresses to QEMU and Proxmox, and lets them shut down the node
packages: [qemu-guest-agent, libglib2.0-0, libnuma1, libpcre2-8-0, libudev1, liburing2]
files:
  - /usr/sbin/qemu-ga
  - { path: /usr/sbin/shutdown, link: poweroff }
  # The hypervisor may only ask for facts and for a shutdown. A node with a frozen /var hangs.
  - path: /etc/qemu/qemu-ga.conf
    content: "[general]\nblock-rpcs=\
      guest-exec,guest-exec-status,\
      guest-file-open,guest-file-close,guest-file-read,guest-file-write,\
      guest-file-seek,guest-file-flush,\
      guest-fsfreeze-freeze,guest-fsfreeze-freeze-list,guest-fstrim,\
      guest-set-memory-blocks,guest-set-time,guest-set-user-password,guest-set-vcpus,\
      guest-ssh-add-authorized-keys,guest-ssh-get-authorized-keys,\
      guest-ssh-remove-authorized-keys,\
      guest-suspend-disk,guest-suspend-hybrid,guest-suspend-ram\n"
services:
  - name: qemu-guest-agent
    command: [/usr/sbin/qemu-ga, --statedir, /run/qemu-ga]
    # Terraform needs the address of a machine to send it a configuration.
    startsEarly: true
    devices: [/dev/virtio-ports/org.qemu.guest_agent.0]
    reads: [/etc/qemu]
    writes: [/run/qemu-ga]
    runs: [/usr/sbin/shutdown]
    # shutdown sends a signal to machined.
    capabilities: [KILL]
    memoryMib: 64
