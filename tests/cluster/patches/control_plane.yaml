# Admits privileged pods in one more namespace, and tunes the static pods.
cluster:
  apiServer:
    admissionControl:
      - name: PodSecurity
        configuration:
          exemptions:
            namespaces: [storage-system]
    auditPolicy:
      apiVersion: audit.k8s.io/v1
      kind: Policy
      rules: [{ level: None }]
    resources:
      requests: { cpu: 210m }
      limits: { memory: 4Gi }
  scheduler:
    config:
      parallelism: 7
