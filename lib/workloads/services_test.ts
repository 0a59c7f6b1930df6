import assert from "node:assert/strict";
import type { KubeService } from "$lib/kube/mod.ts";
import { calledService, dnsFault } from "./services.ts";
import { testPod } from "./testing.ts";

const POD = testPod({ metadata: { labels: { app: "web" } } });
const SERVICES = ["web", "db"].map((name, at): KubeService => ({
  metadata: { namespace: "shop", name },
  spec: { clusterIP: `10.96.0.${at + 1}`, selector: { app: name } },
}));

for (
  const [message, expected] of [
    ["dial tcp 10.96.0.2:5432: connect: connection refused", "db"],
    ["dial tcp 10.96.0.25:5432: connect: connection refused", undefined],
    ["dial tcp: lookup db on 1.1.1.1:53: no such host", "db"],
    ["wget: bad address 'db'", "db"],
    ["cannot open postgres://user@db:5432/shop: connection refused", "db"],
    ["Could not resolve host: db.shop.svc.cluster.local", "db"],
    ["Could not resolve host: db.example.com", undefined],
    ["container db exits with code 1: connection refused", undefined],
    ['Get "http://web:80/": connection refused', undefined],
  ] as const
) {
  Deno.test(`calledService() finds ${expected ?? "no Service"} in: ${message}`, () => {
    assert.equal(calledService(POD, message, SERVICES)?.metadata.name, expected);
  });
}

Deno.test("dnsFault() blames only a policy that leads to the name servers of the node", () => {
  const fault = (hostNetwork: boolean, dnsPolicy: string) =>
    dnsFault(testPod({ spec: { hostNetwork, dnsPolicy } }));
  assert.match(fault(true, "ClusterFirst") ?? "", /ClusterFirstWithHostNet/);
  assert.match(fault(false, "Default") ?? "", /Default/);
  assert.equal(fault(false, "ClusterFirst"), undefined);
  assert.equal(fault(true, "ClusterFirstWithHostNet"), undefined);
});
