machine:
  install:
    disk: /dev/nvme0n1
