# mode: container
version: v1alpha1
machine:
  type: join
  token: a
  sysfs:
    kernel/../../etc/hosts: a
cluster:
  controlPlane:
    endpoint: https://10.0.0.1:6443
