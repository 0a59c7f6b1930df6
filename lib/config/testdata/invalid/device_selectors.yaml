# mode: container
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  network:
    interfaces:
      - deviceSelector: {}
      - deviceSelector: { driver: igb }
        interface: eth0
      - deviceSelector: { hardwareAddr: 52-54-00-00-00-21, permanentAddr: "52:54" }
      - interface: bond0
        bond:
          mode: 802.3ad
          deviceSelectors:
            - { hardwareAddr: eth1, permanentAddr: "g*" }
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
