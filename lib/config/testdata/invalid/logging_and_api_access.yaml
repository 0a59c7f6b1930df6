# deno-fmt-ignore-file
# mode: container strict
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  features:
    kubernetesTalosAPIAccess: {enabled: true, allowedRoles: [os:reader, os:impersonator]}
  logging:
    destinations:
      - {endpoint: "udp://[fd00::1]:514/", format: json_lines}
      - {endpoint: "tcp://logs:514", format: syslog}
      - {endpoint: "10.0.0.1:514"}
      - {endpoint: "http://logs:80"}
      - {endpoint: "tcp://logs"}
      - {endpoint: "tcp://logs:6"}
      - {endpoint: "tcp://logs:7"}
      - {endpoint: "tcp://logs:8"}
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
---
{apiVersion: v1alpha1, kind: KmsgLogConfig, name: ninth, url: "logs:9"}
