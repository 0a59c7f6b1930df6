machine:
  network:
    interfaces:
      - interface: eth0
        vip:
          ip: 192.0.2.10
