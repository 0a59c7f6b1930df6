# deno-fmt-ignore-file
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  network:
    searchDomains: [no domain]
    linkAliases:
      - {name: a/b, match: 'link.colour == "red"'}
    interfaces:
      - interface: bond0
        bond: {interfaces: [eth0]}
        bridge: {interfaces: [eth4]}
      - interface: br0
        hardwareAddr: "52:54"
        bridge: {interfaces: [eth0, br0, eth1, a/b]}
        vlans: [{vlanId: 5, name: a/b}]
      - interface: eth1
        dhcp: true
        hardwareAddr: "52:54:00:00:00:01"
        routes: [{gateway: 10.0.0.1, source: eth1}]
      - interface: eth2
        bridgePort: {master: br1}
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
