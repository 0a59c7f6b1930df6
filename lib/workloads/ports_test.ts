import assert from "node:assert/strict";
import type { KubeClient, ResourceType } from "$lib/kube/mod.ts";
import { PublishedPort_Kind as Kind } from "$proto/cluster/cluster_pb.ts";
import { readPorts } from "./ports.ts";
import { testPod } from "./testing.ts";

type Objects = Readonly<Record<string, readonly object[]>>;

function service(spec = {}, metadata = {}, status = {}) {
  return {
    metadata: { namespace: "shop", name: "web", uid: "s1", ...metadata },
    spec: { type: "NodePort", ports: [{ port: 80, nodePort: 30080 }], ...spec },
    status,
  };
}

function probedPod(metadata = {}) {
  return testPod({ metadata, spec: { containers: [{ name: "web", readinessProbe: {} }] } });
}

function slice(nodeName = "w1", ready = true) {
  const targetRef = { kind: "Pod", name: "web-abc-1" };
  return {
    metadata: { namespace: "shop", name: "a", labels: { "kubernetes.io/service-name": "web" } },
    endpoints: [{ nodeName, conditions: { ready }, targetRef }],
  };
}

/** Reads a cluster with one published Deployment. `changed` replaces objects by their types. */
function read(changed: Objects = {}) {
  const objects: Objects = {
    services: [service()],
    endpointslices: [slice()],
    pods: [probedPod()],
    ...changed,
  };
  const list = ({ plural }: ResourceType) =>
    Promise.resolve({ metadata: {}, items: objects[plural] ?? [] });
  return readPorts({ list } as unknown as KubeClient, {});
}

async function firstPort(changed: Objects = {}) {
  return (await read(changed)).ports[0]!;
}

Deno.test("readPorts() lists node ports, load balancers and host ports", async () => {
  const ports = [{ hostPort: 53, protocol: "UDP" }, { hostPort: 1, hostIP: "127.0.0.1" }, {}];
  const balancer = { loadBalancer: { ingress: [{ ip: "192.0.2.1" }] } };
  const list = await read({
    services: [service({ type: "LoadBalancer", externalTrafficPolicy: "Local" }, {}, balancer)],
    pods: [testPod({ spec: { nodeName: "w2", containers: [{ name: "web", ports }] } })],
  });
  assert.deepEqual(
    list.ports.map((one) =>
      `${Kind[one.kind]} ${one.owner} ${one.protocol} ${one.port} ${one.nodes}`
    ),
    [
      "NODE_PORT Service shop/web tcp 30080 w1",
      "LOAD_BALANCER Service shop/web tcp 80 w1",
      "HOST_PORT Deployment shop/web udp 53 w2",
    ],
  );
  assert.equal(list.ports[0]?.balancerPort, 80);
  assert.deepEqual(list.ports[1]?.addresses, ["192.0.2.1"]);
});

Deno.test("readPorts() leaves out exempt namespaces", async () => {
  assert.deepEqual((await read({ namespaces: [{ metadata: { name: "shop" } }] })).ports, []);
});

Deno.test("readPorts() marks a port as ready only with a ready pod", async () => {
  assert.equal((await firstPort()).ready, true);
  assert.equal((await firstPort({ endpointslices: [slice("w1", false)] })).ready, false);
});

Deno.test("readPorts() names the node on which a pod has crashed lately", async () => {
  assert.deepEqual((await firstPort()).crashedOn, []);
  const terminated = { exitCode: 1, finishedAt: new Date().toISOString() };
  const crashed = testPod({ container: { restartCount: 1, lastState: { terminated } } });
  const { ready, crashedOn } = await firstPort({ pods: [crashed] });
  assert.deepEqual([ready, crashedOn], [true, [crashed.spec?.nodeName]]);
});

Deno.test("readPorts() gives a port another revision after an edit by a user", async () => {
  const revision = async (changed: Objects = {}) => (await firstPort(changed)).revision;
  const first = await revision();
  const moved = { endpointslices: [slice("w2")], pods: [probedPod({ uid: "u2" })] };
  assert.equal(await revision(moved), first);
  const otherPort = { ports: [{ port: 81, nodePort: 30080 }] };
  assert.notEqual(await revision({ services: [service(otherPort)] }), first);
  const updated = probedPod({ labels: { "pod-template-hash": "def" } });
  assert.notEqual(await revision({ pods: [updated] }), first);

  const networkpolicies = [{ metadata: { namespace: "shop", name: "deny", uid: "p1" } }];
  assert.notEqual(await revision({ networkpolicies }), first);
  assert.notEqual(
    await revision({ ...moved, networkpolicies }),
    await revision({ networkpolicies }),
  );

  const ofManifest = { managedFields: [{ manager: "talos" }] };
  assert.equal(
    await revision({ services: [service(otherPort, ofManifest)] }),
    await revision({ services: [service({}, ofManifest)] }),
  );
});

Deno.test("readPorts() changes the revision when a pod without a readiness probe restarts", async () => {
  const revision = async (startedAt: string, probes = {}) => {
    const spec = { containers: [{ name: "web", ...probes }] };
    const pod = testPod({ spec, container: { state: { running: { startedAt } } } });
    return (await firstPort({ pods: [pod] })).revision;
  };
  const first = "2026-01-01T00:00:00Z";
  const second = "2026-01-02T00:00:00Z";
  assert.notEqual(await revision(first), await revision(second));
  const probes = { readinessProbe: {} };
  assert.equal(await revision(first, probes), await revision(second, probes));
});

Deno.test("readPorts() does not take the probe of a sidecar for that of the server", async () => {
  const revision = async (startedAt: string, web: object) => {
    const spec = { containers: [{ name: "web", ...web }, { name: "mesh", readinessProbe: {} }] };
    const pod = testPod({ spec, container: { state: { running: { startedAt } } } });
    return (await firstPort({ pods: [pod] })).revision;
  };
  const first = "2026-01-01T00:00:00Z";
  const second = "2026-01-02T00:00:00Z";
  const server = { ports: [{ containerPort: 8080 }] };
  assert.notEqual(await revision(first, server), await revision(second, server));
  assert.equal(await revision(first, {}), await revision(second, {}));
});

Deno.test("readPorts() does not let one namespace displace the ports of another", async () => {
  const ports = Array.from({ length: 1_000 }, (_, at) => ({ port: at + 1, nodePort: 31_000 + at }));
  const list = await read({ services: [service({ ports }, { namespace: "evil" }), service()] });
  assert.equal(list.ports[1]?.owner, "Service shop/web");
  assert.deepEqual([list.ports.length, list.omitted], [201, 800]);
});
