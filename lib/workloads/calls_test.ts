import assert from "node:assert/strict";
import { calledServices, dnsFault, indexServices } from "./calls.ts";
import { testPod } from "./testing.ts";

const SERVICES = indexServices([["shop", "web"], ["shop", "db"], ["data", "pg"]].map((
  [namespace = "", name = ""],
  at,
) => ({
  metadata: { namespace, name },
  spec: { clusterIP: `10.96.0.${at + 1}` },
  endpoints: 0,
  targets: [],
})));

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
    ["cannot reach db:5432", "db"],
    ['secret "db" not found', undefined],
    ["cannot reach pg:5432", undefined],
    ["timeout for pg.data:5432", "pg"],
    ["timeout for pg-0.pg.data.svc", "pg"],
    ["can't connect to remote host (10.96.0.3): Connection refused", "pg"],
  ] as const
) {
  Deno.test(`calledServices() finds ${expected ?? "no Service"} in: ${message}`, () => {
    assert.equal(calledServices("shop", message, SERVICES)[0]?.metadata.name, expected);
  });
}

Deno.test("dnsFault() blames only a policy that leads to the name servers of the node", () => {
  const fault = (hostNetwork: boolean, dnsPolicy: string) =>
    dnsFault(testPod({ spec: { hostNetwork, dnsPolicy } }), "no such host");
  assert.match(fault(true, "ClusterFirst") ?? "", /ClusterFirstWithHostNet/);
  assert.match(fault(false, "Default") ?? "", /Default/);
  assert.equal(fault(false, "ClusterFirst"), undefined);
  assert.equal(fault(true, "ClusterFirstWithHostNet"), undefined);
});
