# deno-fmt-ignore-file
# mode: container apply
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  kubelet:
    image: ghcr.io/talos-systems/kubelet:v1.20.6
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
  apiServer: {image: "k8s.gcr.io/kube-apiserver:v1.38.0"}
  controllerManager: {image: "k8s.gcr.io/kube-controller-manager:v1.34.9-eks-1"}
  proxy: {image: "localhost:5000/kube-proxy:v1.20.6@sha256:1234"}
  scheduler: {image: "k8s.gcr.io/kube-scheduler:v2.35.0"}
