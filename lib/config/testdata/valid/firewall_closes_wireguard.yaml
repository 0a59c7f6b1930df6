# deno-fmt-ignore-file
# mode: container
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  network:
    interfaces:
      - interface: wg0
        cidr: 10.1.0.1/24
        wireguard:
          privateKey: yAnz5TF+lXXJte14tji3zlMNq+hd2rYUIgJBgB3fBmk=
          listenPort: 51111
          peers:
            - publicKey: xTIBA5rboUvnH4htodjb6e697QjLERt1NAB4mZqp8Dg=
              allowedIPs:
                - 192.168.1.0/24
    firewall:
      ingress: block
      rules:
        - portSelector: { protocol: tcp, ports: [50000] }
          ingress: [{ subnet: 192.168.1.0/24 }]
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
