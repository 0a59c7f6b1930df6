cluster:
  etcd:
    image: registry.k8s.io/etcd:3.6.17-0
