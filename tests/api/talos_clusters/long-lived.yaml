# Created with Talos 1.2 and upgraded ever since: an AES-CBC key, Calico from a URL, the old form of
# disk encryption, udev rules and a static pod.
args: [old, "https://192.168.1.50:6443", --talos-version=v1.2]
all: |
  machine:
    install:
      extensions: [{ image: "ghcr.io/siderolabs/iscsi-tools:v0.1.4" }]
    systemDiskEncryption:
      ephemeral:
        provider: luks2
        keys: [{ slot: 0, static: { passphrase: SECRET-old-passphrase } }]
    udev:
      rules: ['SUBSYSTEM=="drm", KERNEL=="renderD*", GROUP="44", MODE="0660"']
    files:
      - op: create
        path: /var/etc/backup.env
        permissions: 0o600
        content: AWS_SECRET_ACCESS_KEY=SECRET-backup-key
controlplane: |
  machine:
    pods:
      - apiVersion: v1
        kind: Pod
        metadata: { name: ddns, namespace: kube-system }
        spec:
          containers:
            - name: ddns
              image: ghcr.io/example/ddns:1.2
              env: [{ name: CF_API_TOKEN, value: SECRET-ddns-token }]
  cluster:
    allowSchedulingOnMasters: true
    network:
      cni: { name: custom, urls: ["https://manifests.example/calico/v3.30.0/calico.yaml"] }
files:
  master.yaml:
    role: controlplane
    patch: |
      machine:
        network:
          hostname: master
          interfaces:
            - interface: eth0
              cidr: 192.168.1.50/24
              routes: [{ network: 0.0.0.0/0, gateway: 192.168.1.1 }]
  worker.yaml: { role: worker }
nodes: [--workers, "pi1=192.168.1.51,pi2=192.168.1.52"]
hosts: { master: master.yaml, pi1: worker.yaml, pi2: worker.yaml }
