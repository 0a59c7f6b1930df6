# A Terraform module for Hetzner Cloud: DHCP, an external cloud provider, and inline manifests with
# a Secret and with Go templates.
args: [prod, "https://kube.prod.example:6443", --talos-version=v1.11, --with-docs=false]
all: |
  machine:
    certSANs: [kube.prod.example, 10.0.1.100]
    install: { extraKernelArgs: [net.ifnames=0] }
    kubelet:
      extraArgs: { cloud-provider: external, rotate-server-certificates: "true" }
      nodeIP: { validSubnets: [10.0.1.0/24] }
    network:
      interfaces:
        - { interface: eth0, dhcp: true }
        - { interface: eth1, dhcp: true }
      extraHostEntries: [{ ip: 10.0.1.100, aliases: [kube.prod.example] }]
  cluster:
    externalCloudProvider: { enabled: true }
    network: { podSubnets: [10.0.16.0/20], serviceSubnets: [10.0.8.0/21] }
controlplane: |
  cluster:
    controllerManager: { extraArgs: { node-cidr-mask-size-ipv4: "24" } }
    extraManifests: ["https://manifests.example/hcloud-ccm/v1.26.0/ccm-networks.yaml"]
    extraManifestHeaders: { Authorization: Bearer SECRET-manifest-token }
    inlineManifests:
      - name: hcloud-secret
        contents: |
          apiVersion: v1
          kind: Secret
          metadata: { name: hcloud, namespace: kube-system }
          stringData: { network: "4711", token: SECRET-hcloud-token }
      - name: alerts
        contents: |
          apiVersion: v1
          kind: ConfigMap
          metadata: { name: alerts, namespace: kube-system }
          data:
            summary: "{{ $labels.instance }} is down, {{ .name }} pays ${PRICE} and $${MORE}"
files:
  control-plane-1.yaml:
    role: controlplane
    patch: |
      machine:
        network:
          hostname: control-plane-1
          interfaces:
            - interface: eth1
              vip: { ip: 10.0.1.100, hcloud: { apiToken: SECRET-vip-token } }
  worker-1.yaml:
    role: worker
    patch: |
      machine:
        network: { hostname: worker-1 }
        nodeLabels: { pool: general, zone: "01" }
  worker-2.yaml:
    role: worker
    patch: |
      machine:
        network: { hostname: worker-2 }
        nodeLabels: { pool: batch, zone: "02" }
        kubelet:
          extraConfig: { registerWithTaints: [{ key: batch, value: "true", effect: NoSchedule }] }
nodes: [
  --control-planes,
  control-plane-1=10.0.1.11,
  --workers,
  "worker-1=10.0.1.21,worker-2=10.0.1.22",
]
lost:
  machine.network.interfaces.1.vip.hcloud: removed machine.network.interfaces[1].vip.hcloud
