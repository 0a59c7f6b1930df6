version: v1alpha1
machine:
  type: controlplane
  token: 328hom.uqjzh6jnn2eie9oi
  nodeLabels: { example.org/rack: "rack 4", talos.dev/owned-labels: a }
  nodeAnnotations: { a/b/c: text }
  nodeTaints: { reserved: batch }
  kubelet:
    extraConfig: { authentication: { anonymous: { enabled: true } }, seccompDefault: false }
    clusterDNS: [dns.test]
    nodeIP: { validSubnets: [10.0.0.0/33] }
cluster:
  controlPlane: { endpoint: "https://10.0.0.1:6443" }
  apiServer:
    admissionControl: [{ name: PodSecurity }, { name: PodSecurity }]
    auditPolicy: { kind: Policy }
    resources: { requests: { memory: 2Gi }, limits: { memory: 2G } }
  controllerManager:
    resources: { requests: { memory: 2GB } }
  scheduler:
    resources: { requests: { ram: 1Gi } }
  etcd:
    advertisedSubnets: [eth1]
    listenSubnets: ["!!10.0.0.0/8"]
