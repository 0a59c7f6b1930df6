# The same network as in version2.yaml.
network:
  version: 1
  config:
    - { type: physical, name: a, mac_address: "52:54:00:00:00:0A" }
    - { type: physical, name: eth1 }
    - type: physical
      name: c
      mac_address: "52:54:00:00:00:0c"
    - type: bond
      name: bond0
      mtu: 9000
      bond_interfaces: [a, eth1]
      params: { bond-mode: 802.3ad, bond-miimon: 100, bond-xmit_hash_policy: layer3+4 }
      subnets:
        - type: static
          address: 10.8.0.7
          netmask: 255.255.255.0
          gateway: 10.8.0.1
          routes: [{ network: 10.9.0.0, netmask: 255.255.0.0, gateway: 10.8.0.2, metric: 5 }]
    - type: vlan
      name: storage
      vlan_link: bond0
      vlan_id: 20
      subnets: [{ type: static6, address: "fd08::7/64" }]
    - type: bridge
      name: br0
      bridge_interfaces: [c]
      params: { bridge_stp: "off" }
      subnets: [{ type: dhcp4 }, { type: dhcp6 }]
    - { type: nameserver, address: [10.8.0.1], search: [example.test] }
