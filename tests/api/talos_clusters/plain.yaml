# The getting started guide: DHCP, one file for each role, and no patches. Both have their comments.
args: [demo, "https://192.168.0.10:6443", --install-disk, /dev/vda]
files:
  controlplane.yaml: { role: controlplane }
  worker.yaml: { role: worker }
nodes: [--control-planes, cp1=192.168.0.10, --workers, "w1=192.168.0.21,w2=192.168.0.22"]
hosts: { cp1: controlplane.yaml, w1: worker.yaml, w2: worker.yaml }
