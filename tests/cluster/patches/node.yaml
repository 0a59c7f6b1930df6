# Describes a node to the scheduler, and makes room for more pods.
machine:
  nodeLabels:
    topology.kubernetes.io/zone: hall-b
    example.com/storage: nvme
  nodeAnnotations:
    example.com/slot: "12"
  nodeTaints:
    example.com/dedicated: "jobs:PreferNoSchedule"
  kubelet:
    extraConfig:
      maxPods: 180
      serializeImagePulls: false
      serverTLSBootstrap: true
      shutdownGracePeriod: 45s
      shutdownGracePeriodCriticalPods: 15s
  files:
    - path: /etc/cri/conf.d/20-customization.part
      op: create
      content: |
        [plugins."io.containerd.cri.v1.images"]
          discard_unpacked_layers = false
        [metrics]
          address = "127.0.0.1:11234"
