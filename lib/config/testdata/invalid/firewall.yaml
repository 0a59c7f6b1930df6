# deno-fmt-ignore-file
version: v1alpha1
machine:
  type: join
  token: 328hom.uqjzh6jnn2eie9oi
  install: { disk: /dev/sda }
cluster:
  controlPlane: { endpoint: "https://10.0.0.1:6443" }
---
apiVersion: v1alpha1
kind: NetworkDefaultActionConfig
ingress: drop
---
apiVersion: v1alpha1
kind: NetworkRuleConfig
name: wrong
portSelector:
  ports: [80-79, 65536, "22 } accept"]
  protocol: sctp
ingress:
  - subnet: 10.0.0.1
    except: nobody
---
apiVersion: v1alpha1
kind: NetworkRuleConfig
name: empty
portSelector: { protocol: udp }
