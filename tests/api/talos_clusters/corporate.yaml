# Behind a proxy, with private registries in both the old and the new form, and OIDC.
args:
  - corp
  - https://k8s.corp.example:443
  - --dns-domain=corp.local
  - --with-cluster-discovery=false
  - --registry-mirror=docker.io=https://harbor.corp.example
  - --install-image=harbor.corp.example/siderolabs/installer:v1.12.6
all: |
  machine:
    env:
      https_proxy: http://svc-k8s:SECRET-proxy-password@proxy.corp.example:3128
      no_proxy: localhost,10.0.0.0/8,.corp.example
    kubelet: { image: "harbor.corp.example/siderolabs/kubelet:v1.35.2" }
    registries:
      mirrors:
        ghcr.io: { endpoints: ["https://harbor.corp.example/v2/ghcr"], overridePath: true }
      config:
        harbor.corp.example: { auth: { username: robot$k8s, password: SECRET-harbor-password } }
    logging:
      destinations: [{ endpoint: "tcp://10.5.0.3:5170", format: json_lines }]
  ---
  apiVersion: v1alpha1
  kind: RegistryAuthConfig
  name: quay.io
  username: corp+pull
  password: SECRET-quay-password
controlplane: |
  cluster:
    apiServer:
      image: harbor.corp.example/k8s/kube-apiserver:v1.35.2
      extraArgs:
        oidc-issuer-url: https://login.corp.example
        oidc-client-id: kubernetes
      auditPolicy:
        apiVersion: audit.k8s.io/v1
        kind: Policy
        rules: [{ level: None, users: ["system:kube-proxy"] }, { level: RequestResponse }]
      admissionControl:
        - name: PodSecurity
          configuration:
            exemptions: { namespaces: [monitoring] }
    proxy: { mode: ipvs, extraArgs: { ipvs-strict-arp: "true" } }
    adminKubeconfig: { certLifetime: 8h0m0s }
files:
  controlplane.yaml: { role: controlplane }
  worker.yaml: { role: worker }
nodes:
  - --control-planes=cp1=10.5.0.11,cp2=10.5.0.12,cp3=10.5.0.13
  - --workers=w1=10.5.0.21,w2=10.5.0.22,w3=10.5.0.23,w4=10.5.0.24
hosts:
  cp1: controlplane.yaml
  cp2: controlplane.yaml
  cp3: controlplane.yaml
  w1: worker.yaml
  w2: worker.yaml
  w3: worker.yaml
  w4: worker.yaml
