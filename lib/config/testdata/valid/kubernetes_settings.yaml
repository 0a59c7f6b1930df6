version: v1alpha1
machine:
  type: controlplane
  token: 328hom.uqjzh6jnn2eie9oi
  features:
    kubePrism: { enabled: true, port: 7445 }
  nodeLabels: { topology.kubernetes.io/zone: rack1, example.org/gpu: true, empty: "" }
  nodeAnnotations: { example.org/disks: '[{"path": "/var/mnt/a"}]' }
  nodeTaints: { example.org/reserved: "batch:NoSchedule", slow: PreferNoSchedule }
  kubelet:
    clusterDNS: [169.254.20.10]
    defaultRuntimeSeccompProfileEnabled: false
    nodeIP: { validSubnets: [10.0.0.0/8, "!10.0.0.3", "fd00::/64"] }
    extraConfig:
      maxPods: 180
      memoryThrottlingFactor: 0.8
      serverTLSBootstrap: true
      providerID: "123"
      evictionHard: &limits { memory.available: 5% }
      evictionSoft: *limits
      featureGates: { ServerSideApply: true, AllBeta: true }
      registerWithTaints: [{ key: a, effect: NoSchedule, timeAdded: null }]
  files:
    - path: /etc/cri/conf.d/20-customization.part
      op: create
      content: |
        [plugins."io.containerd.cri.v1.images"]
          discard_unpacked_layers = false
cluster:
  controlPlane: { endpoint: "https://10.0.0.1:6443" }
  network:
    cni: { name: flannel, flannel: { extraArgs: [--iface-can-reach=10.0.0.1] } }
  apiServer:
    env: { GOGC: 50 }
    resources: { requests: { cpu: 1, memory: 1Gi }, limits: { memory: 4Gi } }
    admissionControl:
      - { name: PodSecurity, configuration: { exemptions: { namespaces: [storage] } } }
    auditPolicy: { apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{ level: None }] }
  scheduler:
    config: { profiles: [{ schedulerName: default-scheduler }] }
  etcd:
    advertisedSubnets: [10.0.0.0/8]
    listenSubnets: [10.0.0.0/8, 192.168.0.0/16]
  coreDNS: { disabled: true }
  externalCloudProvider: { enabled: true, manifests: ["https://example.org/ccm.yaml"] }
