import assert from "node:assert/strict";
import { managerManifests } from "./manifests.ts";

Deno.test("managerManifests() schedules the pool manager only on control planes, because its Secret gives access to all nodes", () => {
  const deployment = managerManifests({ image: "example" }).find(({ kind }) =>
    kind === "Deployment"
  );
  const { template } = deployment!["spec"] as { template: { spec: { affinity: unknown } } };
  const roles = ["control-plane", "master"].map((role) => ({
    matchExpressions: [{ key: `node-role.kubernetes.io/${role}`, operator: "Exists" }],
  }));
  assert.deepEqual(template.spec.affinity, {
    nodeAffinity: {
      requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms: roles },
    },
  });
});
