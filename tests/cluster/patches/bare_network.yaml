# Leaves the pod network, services and DNS to an add-on such as Cilium.
machine:
  features:
    kubePrism: { enabled: true, port: 7445 }
    hostDNS: { enabled: true, forwardKubeDNSToHost: false }
  nodeLabels:
    node.kubernetes.io/exclude-from-external-load-balancers:
      $patch: delete
cluster:
  allowSchedulingOnControlPlanes: true
  network:
    cni: { name: none }
  proxy: { disabled: true }
  coreDNS: { disabled: true }
