# The same network as in version1.yaml.
network:
  version: 2
  ethernets:
    a: { match: { macaddress: "52:54:00:00:00:0A" }, set-name: first }
    eth1: {}
    c: { match: { macaddress: "52:54:00:00:00:0c" } }
  bonds:
    bond0:
      mtu: 9000
      interfaces: [a, eth1]
      parameters: { mode: 802.3ad, mii-monitor-interval: 100ms, transmit-hash-policy: layer3+4 }
      addresses: [10.8.0.7/24]
      gateway4: 10.8.0.1
      routes: [{ to: 10.9.0.0/16, via: 10.8.0.2, metric: 5 }]
      nameservers: { addresses: [10.8.0.1], search: [example.test] }
  bridges:
    br0: { interfaces: [c], dhcp4: yes, dhcp6: true, parameters: { stp: false } }
  vlans:
    storage: { link: bond0, id: 20, addresses: ["fd08::7/64"] }
