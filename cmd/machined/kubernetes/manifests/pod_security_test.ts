import assert from "node:assert/strict";
import { allowHostAccess } from "./pod_security.ts";

const ENFORCE = "pod-security.kubernetes.io/enforce";

function levelWith(pod: unknown, labels: Readonly<Record<string, string>> = {}) {
  const [namespace] = allowHostAccess([
    { apiVersion: "v1", kind: "Namespace", metadata: { name: "a", labels } },
    {
      apiVersion: "apps/v1",
      kind: "DaemonSet",
      metadata: { name: "speaker", namespace: "a" },
      spec: { template: { spec: pod } },
    },
  ]);
  return namespace?.metadata.labels?.[ENFORCE];
}

Deno.test("allowHostAccess() labels a namespace as privileged if its pods need host access and it has no level", () => {
  const container = (rest: object) => ({ containers: [{ name: "a", ...rest }] });
  for (
    const pod of [
      { hostNetwork: true },
      { volumes: [{ name: "dev", hostPath: { path: "/dev" } }] },
      container({ securityContext: { privileged: true } }),
      container({ securityContext: { capabilities: { add: ["NET_RAW"] } } }),
      container({ ports: [{ containerPort: 80, hostPort: 80 }] }),
    ]
  ) assert.equal(levelWith(pod), "privileged", JSON.stringify(pod));
  assert.equal(levelWith({ hostNetwork: true }, { [ENFORCE]: "baseline" }), "baseline");
});

Deno.test("allowHostAccess() keeps the default level of other namespaces", () => {
  for (
    const pod of [
      undefined,
      { containers: null, volumes: [null] },
      { containers: [{ securityContext: { capabilities: { add: ["NET_BIND_SERVICE"] } } }] },
    ]
  ) assert.equal(levelWith(pod), undefined, JSON.stringify(pod));
});
