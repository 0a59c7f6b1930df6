import assert from "node:assert/strict";
import type { KubeNode } from "$lib/kube/mod.ts";
import { advice } from "$lib/problems/mod.ts";
import { withNodeAddresses } from "./peers.ts";
import { explainTunnel, interfaceFault } from "./pod_network.ts";

/** Explains a silent tunnel that points to `host`. The Node's own address is 10.0.0.1. */
function explained(host: string, isSilent: boolean, annotations = {}) {
  const node = {
    metadata: { name: "w1", annotations },
    spec: { podCIDRs: ["10.244.1.0/24"] },
    status: { addresses: [{ type: "InternalIP", address: "10.0.0.1" }] },
  } as KubeNode;
  const [peer] = withNodeAddresses([{ address: "10.244.1.0", host }], [node]);
  assert.ok(peer);
  return explainTunnel(peer, isSilent, "no reply")?.[0];
}

Deno.test("explainTunnel() blames the address in the tunnel, wherever flannel got it", () => {
  const announced = explained("192.168.9.2", true);
  assert.match(announced?.detail ?? "", /points to 192\.168\.9\.2, which is not responding/);
  assert.deepEqual(announced?.remedy, advice("podNetwork.chooseInterface"));
  const override = { "flannel.alpha.coreos.com/public-ip-overwrite": "192.168.9.2" };
  const overridden = explained("192.168.9.2", true, override);
  assert.deepEqual(overridden?.remedy, advice("podNetwork.removeOverride", { node: "w1" }));
});

Deno.test("explainTunnel() names no cause when the tunnel's address responds", () => {
  assert.deepEqual(explained("10.0.0.1", false)?.remedy, advice("podNetwork.checkTunnel"));
  assert.match(explained("192.168.9.2", false)?.detail ?? "", /not that Node's address/);
});

Deno.test("interfaceFault() reports only an address on an interface that doesn't lead to the peer", () => {
  const interfaces = [
    { name: "eth0", address: "10.0.0.1" },
    { name: "eth0", address: "10.0.0.100" },
    { name: "eth1", address: "192.168.9.2" },
  ];
  const fault = (announced?: string) => interfaceFault(announced, "10.0.0.1", interfaces);
  assert.match(fault("192.168.9.2") ?? "", /announces 192\.168\.9\.2 on eth1, .* via eth0$/);
  for (const announced of ["10.0.0.1", "10.0.0.100", "203.0.113.7", undefined]) {
    assert.equal(fault(announced), undefined);
  }
});
