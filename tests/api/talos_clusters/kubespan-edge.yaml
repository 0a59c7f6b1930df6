# Several sites with KubeSpan, a WireGuard link to the office, and Tailscale as an extension.
args: [edge, "https://203.0.113.10:6443", --with-kubespan]
all: |
  machine:
    network:
      kubespan: { mtu: 1380 }
  ---
  apiVersion: v1alpha1
  kind: ExtensionServiceConfig
  name: tailscale
  environment: [TS_AUTHKEY=SECRET-tailscale-key]
  ---
  apiVersion: v1alpha1
  kind: KmsgLogConfig
  name: remote
  url: tcp://203.0.113.20:5170/
  ---
  apiVersion: v1alpha1
  kind: WatchdogTimerConfig
  device: /dev/watchdog0
  timeout: 3m0s
files:
  hub.yaml:
    role: controlplane
    patch: |
      machine:
        network:
          interfaces:
            - interface: wg0
              addresses: [192.168.99.1/24]
              wireguard:
                privateKey: SECRETaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaE=
                listenPort: 51821
                peers:
                  - publicKey: xTIBA5rboUvnH4htodjb6e697QjLERt1NAB4mZqp8Dg=
                    allowedIPs: [192.168.99.0/24]
            - interface: eth0
              addresses: [203.0.113.10/24, "2001:db8::10/64"]
              routes: [{ network: 0.0.0.0/0, gateway: 203.0.113.1 }]
  shop.yaml:
    role: worker
    patch: |
      machine:
        install:
          disk: /dev/mmcblk0
          image: factory.talos.dev/metal-installer/ee21ef4a5ef808a9b7484cc0dda0f25075021691c8c09a276591eedb638ea1f9:v1.12.6
      ---
      apiVersion: v1alpha1
      kind: WireguardConfig
      name: wg0
      privateKey: SECRETbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbE=
      addresses: [{ address: 192.168.99.2/24 }]
      peers:
        - publicKey: xTIBA5rboUvnH4htodjb6e697QjLERt1NAB4mZqp8Dg=
          presharedKey: SECRETccccccccccccccccccccccccccccccccccccE=
          endpoint: 203.0.113.10:51821
          allowedIPs: [192.168.99.0/24]
nodes: [--workers, shop=198.51.100.7]
lost:
  machine.network.kubespan: removed machine.network.kubespan
  WireguardConfig/wg0.peers.0.presharedKey: removed peers[0].presharedKey from WireguardConfig wg0
