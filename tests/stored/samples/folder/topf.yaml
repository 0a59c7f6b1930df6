secretsPath: secrets.yaml
clusterName: demo
clusterEndpoint: https://192.0.2.10:6443
kubernetesVersion: 1.37.3
talosVersion: v0.6.0
nodes:
  - host: cp1
    ip: 192.0.2.11
    role: control-plane
  - host: w1
    ip: 192.0.2.21
    role: worker
    data:
      macAddr: 02:00:00:00:00:21
