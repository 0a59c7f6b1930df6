import assert from "node:assert/strict";
import type { Sans } from "$lib/pki/mod.ts";
import { CONTROL_PLANE_LABELS, HOUR_MS, node, NODES, NOW, requestOf } from "../testing/approval.ts";
import {
  approvalFault,
  GONE_MS,
  type KnownNode,
  servingFault,
  type SigningRequest,
} from "./rules.ts";

const NO_PODS = { formerControlPlanes: [], findPod: () => Promise.resolve(undefined) };

Deno.test("approvalFault() accepts only unused names, not that of a lost node or a control plane", async () => {
  const state = { ...NO_PODS, nodes: NODES, controlPlanes: ["master-2"] };
  const faults: Record<string, string | undefined> = {};
  for (const name of ["new", "reset", "running", "unready", "restarting", "master-1", "master-2"]) {
    faults[name] = await approvalFault(await requestOf(name), state);
  }
  const { new: free, ...others } = faults;
  assert.equal(free, undefined);
  for (const name of ["reset", "running", "unready", "restarting"]) {
    assert.match(others[name] ?? "", new RegExp(`^Node "${name}" already exists`));
  }
  for (const name of ["master-1", "master-2"]) {
    assert.equal(others[name], `"${name}" is a control plane node`);
  }
  // Any worker can request any name.
  assert.doesNotMatch(Object.values(others).join(), /delete|kubectl/);
});

Deno.test("approvalFault() refuses requests that are not for the client certificate of a kubelet", async () => {
  const commonName = "system:node:new";
  const requests = [
    await requestOf("new", { subject: { commonName: "admin", organization: ["system:masters"] } }),
    await requestOf("new", {
      subject: { commonName, organization: ["system:nodes", "system:masters"] },
    }),
    await requestOf("", {}),
    await requestOf("running\0"),
    await requestOf("new", { sans: { ips: ["10.5.0.2"], dns: [] } }),
    await requestOf("new", { spec: { usages: ["client auth", "server auth"] } }),
    await requestOf("new", { spec: { usages: [] } }),
    await requestOf("new", { spec: { request: btoa("no request") } }),
    await requestOf("new", { spec: { request: "%" } }),
  ];
  for (const request of requests) {
    const state = { ...NO_PODS, nodes: [], controlPlanes: [] };
    const fault = await approvalFault(request, state);
    assert.equal(fault, "the request is not for a kubelet client certificate");
  }
});

Deno.test("approvalFault() refuses a request with more than one PEM block, of which Kubernetes may sign another", async () => {
  const free = await requestOf("new");
  const taken = await requestOf("running");
  // Go ignores a block that does not begin at the start of a line.
  const request = btoa(` ${atob(free.spec.request)}${atob(taken.spec.request)}`);
  const state = { ...NO_PODS, nodes: NODES, controlPlanes: [] };
  const fault = await approvalFault({ spec: { ...free.spec, request } }, state);
  assert.equal(fault, "the request is not for a kubelet client certificate");
});

Deno.test("servingFault() accepts only addresses that no other node, service or API server has", async () => {
  const worker = (name: string, ...addresses: string[]): KnownNode => ({
    metadata: { name },
    status: { addresses: addresses.map((address) => ({ type: "InternalIP", address })) },
  });
  const stolen = [
    ...["10.5.0.8", "10.5.0.7", "::ffff:10.5.0.1", "10.96.0.1"],
    ...["kubernetes", "a.b.svc", "api.k8s.example.com", "*.example.com", "reset"],
  ];
  const state = {
    now: NOW,
    nodes: [...NODES, worker("worker", "10.5.0.50", "ip-1.ec2.internal", ...stolen)],
    controlPlanes: ["10.5.0.9"],
    apiServer: {
      endpoint: "https://10.5.0.1:6443",
      certSANs: ["*.k8s.example.com"],
      apiServerIPs: ["10.96.0.1"],
      dnsDomain: "cluster.local",
    },
  };
  const fault = async (name: string, wanted: Sans, spec: Partial<SigningRequest["spec"]> = {}) => {
    const username = `system:node:${name}`;
    const usages = ["digital signature", "server auth"];
    const request = await requestOf(name, { sans: wanted, spec: { username, usages, ...spec } });
    return await servingFault(request, state);
  };
  const own = { ips: ["10.5.0.50"], dns: ["worker", "ip-1.ec2.internal"] };
  assert.equal(await fault("worker", own), undefined);
  for (const ip of ["10.5.0.8", "10.5.0.7"]) {
    assert.match(
      await fault("worker", { ips: [ip], dns: [] }) ?? "",
      /another node also uses the address/,
    );
  }
  assert.match(await fault("worker", { ips: [], dns: ["reset"] }) ?? "", /another node also uses/);
  for (const ip of ["10.5.0.1", "10.96.0.1"]) {
    assert.match(await fault("worker", { ips: [ip], dns: [] }) ?? "", /belongs to the API server/);
  }
  for (const name of ["kubernetes", "a.b.svc", "api.k8s.example.com"]) {
    assert.match(
      await fault("worker", { ips: [], dns: [name] }) ?? "",
      /belongs to the API server/,
    );
  }
  assert.equal(
    await fault("worker", { ips: [], dns: ["*.example.com"] }),
    "the wildcard *.example.com is not allowed",
  );
  assert.match(
    await fault("worker", { ips: ["10.5.0.51"], dns: [] }) ?? "",
    /node "worker" does not have the address 10.5.0.51/,
  );
  assert.equal(
    await fault("worker", { ips: [], dns: [] }),
    "the request does not list any addresses",
  );
  assert.match(await fault("absent", own) ?? "", /node "absent" does not exist/);
  for (
    const spec of [
      { username: "system:node:other" },
      { usages: ["client auth", "server auth"] },
      { usages: ["digital signature"] },
    ]
  ) {
    assert.match(
      await fault("worker", own, spec) ?? "",
      /not for the requesting kubelet's own/,
    );
  }
  // Another machine can have a certificate for this name, from before the control plane joined.
  assert.match(
    await fault("master-1", { ips: ["10.5.0.8"], dns: [] }) ?? "",
    /^control plane nodes sign their own kubelet certificates$/,
  );
});

Deno.test("servingFault() accepts the address of a lost node, but not that of a lost control plane", async () => {
  const username = "system:node:new";
  const usages = ["digital signature", "server auth"];
  const fault = async (former: KnownNode) => {
    const addresses = former.status?.addresses ?? [];
    const sans = { ips: addresses.map(({ address }) => address), dns: [] };
    const request = await requestOf("new", { sans, spec: { username, usages } });
    return await servingFault(request, {
      nodes: [former, { metadata: { name: "new" }, status: { addresses } }],
      controlPlanes: [],
      apiServer: { endpoint: "https://a:6443", certSANs: [], apiServerIPs: [], dnsDomain: "b" },
      now: NOW,
    });
  };
  assert.equal(await fault(node("old", "Unknown", GONE_MS)), undefined);
  const others = [
    node("old", "Unknown", GONE_MS - 1_000),
    node("old", "False", HOUR_MS),
    node("old", "Unknown", HOUR_MS, CONTROL_PLANE_LABELS),
  ];
  for (const other of others) {
    assert.match(await fault(other) ?? "", /^another node also uses the address 10\.5\.0\.3; if/);
  }
});
