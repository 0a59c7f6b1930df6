import assert from "node:assert/strict";
import type { KubeClient } from "$lib/kube/mod.ts";
import { PROBLEM_TYPES, type ProblemCode } from "$lib/problems/mod.ts";
import type { CurrentProblem } from "$lib/resources/mod.ts";
import type { ServiceStatus } from "$lib/service/mod.ts";
import { type HealthDeps, healthyParts, missingFrom } from "./health.ts";
import type { UpgradeRecord } from "../release/slots.ts";

const SIGNAL = new AbortController().signal;
const RECORD: UpgradeRecord = {
  version: "v2",
  slot: "b",
  from: "v1",
  state: "trying",
  services: ["kubelet"],
  node: "a",
};

function fakeDeps(
  services: Record<string, boolean>,
  ready?: "True" | "False",
  gateway = false,
): HealthDeps {
  const status = (id: string, up: boolean): ServiceStatus => ({
    id,
    up,
    state: up ? "Running" : "Waiting",
    events: up ? [] : [{ state: "Waiting", message: "exited with code 1", atMs: 0 }],
    health: { unknown: !up, healthy: up, lastMessage: "", lastChangeMs: 0 },
  });
  return {
    reachesGateway: () => Promise.resolve(gateway),
    services: { list: () => Object.entries(services).map(([id, up]) => status(id, up)) },
    ownKube() {
      if (ready === undefined) return Promise.reject(new Error("no answer"));
      const node = { status: { conditions: [{ type: "Ready", status: ready }] } };
      const kube = { find: () => Promise.resolve(node) } as unknown as KubeClient;
      return Promise.resolve({ kube, node: "a", [Symbol.dispose]() {} });
    },
  };
}

for (
  const { name, deps, record, want } of [
    {
      name: "requires neither a cluster nor trustd if they were not healthy before",
      deps: fakeDeps({ apid: true, kubelet: false, etcd: false, trustd: false }),
      record: undefined,
      want: [],
    },
    {
      name: "reports a system service that is not up",
      deps: fakeDeps({ apid: false, kubelet: false }),
      record: undefined,
      want: ["service apid is Waiting (exited with code 1)"],
    },
    {
      name: "requires only those services of extensions that ran before and still exist",
      deps: fakeDeps({ apid: true, "ext-new": false, "ext-old": false }),
      record: { services: [], extensions: ["ext-old", "ext-removed"] },
      want: ["service ext-old is Waiting (exited with code 1)"],
    },
    {
      name: "requires the cluster services and the node that were healthy before",
      deps: fakeDeps({ apid: true, kubelet: false, etcd: false }, "False"),
      record: RECORD,
      want: ["service kubelet is Waiting (exited with code 1)", 'node "a" is not Ready'],
    },
    {
      name: "returns nothing when the cluster services and the node are healthy again",
      deps: fakeDeps({ apid: true, kubelet: true, etcd: false }, "True"),
      record: RECORD,
      want: [],
    },
    {
      name: "reports that the gateway does not respond, although all services are up",
      deps: fakeDeps({ apid: true, kubelet: true }, "True"),
      record: { ...RECORD, gateway: true },
      want: ["no default gateway is responding"],
    },
    {
      name: "reports that Kubernetes does not respond, and a missing service",
      deps: fakeDeps({ apid: true, kubelet: true }),
      record: { ...RECORD, services: ["etcd"] },
      want: ["service etcd does not exist", 'cannot get node "a" from Kubernetes: no answer'],
    },
  ]
) {
  Deno.test(`missingFrom() ${name}`, async () => {
    assert.deepEqual(await missingFrom(deps, record, SIGNAL), want);
  });
}

Deno.test("healthyParts() returns the healthy cluster services, and the node if it is Ready", async () => {
  const up = { apid: true, kubelet: true, etcd: true };
  const { services } = await healthyParts(fakeDeps({ apid: true, trustd: true }), SIGNAL);
  assert.deepEqual(services, ["trustd"]);
  assert.deepEqual(await healthyParts(fakeDeps(up, "True"), SIGNAL), {
    services: ["kubelet", "etcd"],
    node: "a",
  });
  assert.deepEqual(await healthyParts(fakeDeps({}, "True", true), SIGNAL), {
    services: [],
    gateway: true,
  });
  assert.deepEqual(await healthyParts(fakeDeps(up, "False"), SIGNAL), {
    services: ["kubelet", "etcd"],
  });
  assert.deepEqual(await healthyParts(fakeDeps(up), SIGNAL), { services: ["kubelet", "etcd"] });
  assert.deepEqual(await healthyParts(fakeDeps({ apid: true, kubelet: false }), SIGNAL), {
    services: [],
  });
});

function problem(code: ProblemCode, subject: string): CurrentProblem {
  const times = { sinceMs: 0, ageMs: 0, isConfirmed: true, explains: [] };
  const id = `${code}/${subject}`;
  return { code, subject, id, detail: "detail", type: PROBLEM_TYPES[code], ...times };
}

const SYSCTL = problem("config.sysctlRefused", "a");
const GATEWAY = problem("network.gatewaySilent", "eth0");
const ENDPOINT = { ...problem("endpoint.unreachable", ""), id: "endpoint.unreachable" };
const READY = { problems: [], node: "a" };
const EXITED = problem("service.exited", "udevd");

for (
  const [name, found, before, counts] of [
    ["a new problem of a setting", SYSCTL, { problems: [GATEWAY.id] }, true],
    ["a problem that the node had before", SYSCTL, { problems: [SYSCTL.id] }, false],
    ["a problem after an upgrade from a release without them", SYSCTL, {}, false],
    ["a problem that fails no trial", problem("config.invalidValue", "a"), { problems: [] }, false],
    ["a new problem of the network", GATEWAY, { problems: [SYSCTL.id] }, true],
    ["the next problem of a broken network", GATEWAY, { problems: ["dhcp.noAnswer/a"] }, false],
    ["another problem of a node that was Ready", EXITED, { problems: [], node: "a" }, true],
    ["a lost endpoint after a change that can cause that", ENDPOINT, READY, true],
    ["a lost endpoint after another change", ENDPOINT, { ...READY, risksEndpoint: false }, false],
    ["another problem of a node that was not Ready", EXITED, { problems: [] }, false],
  ] as const
) {
  Deno.test(`missingFrom() ${counts ? "reports" : "ignores"} ${name}`, async () => {
    const deps = { ...fakeDeps({}, "True"), problems: () => Promise.resolve([found]) };
    const missing = await missingFrom(deps, { services: [], ...before }, SIGNAL);
    assert.deepEqual(missing, counts ? [`detail (${found.id})`] : []);
  });
}

Deno.test("missingFrom() ignores a system service that was down before a change", async () => {
  const before = { services: [], down: ["timed"] };
  assert.deepEqual(await missingFrom(fakeDeps({ timed: false }), before, SIGNAL), []);
});

Deno.test("missingFrom() asks etcd itself, although its service is healthy", async () => {
  const deps = { ...fakeDeps({ etcd: true }), checkEtcd: () => Promise.reject(new Error("late")) };
  assert.deepEqual(await missingFrom(deps, { services: ["etcd"] }, SIGNAL), [
    "etcd is not responding: late",
  ]);
});

Deno.test("missingFrom() requires the endpoint only if it answered before the change", async () => {
  const healthy = fakeDeps({ kubelet: true }, "True");
  const down: HealthDeps = {
    ...healthy,
    ownKube: (atEndpoint) => atEndpoint ? Promise.reject(new Error("off")) : healthy.ownKube(false),
  };
  const missing = async (before: HealthDeps, after: HealthDeps) =>
    await missingFrom(after, await healthyParts(before, SIGNAL), SIGNAL);
  assert.deepEqual(await missing(healthy, down), ['cannot get node "a" from Kubernetes: off']);
  assert.deepEqual(await missing(down, down), []);
  assert.deepEqual(await missing(down, fakeDeps({ kubelet: true }, "False")), [
    'node "a" is not Ready',
  ]);
});

Deno.test("healthyParts() lists the running services of extensions separately", async () => {
  const parts = await healthyParts(fakeDeps({ "ext-a": true, "ext-b": false }), SIGNAL);
  assert.deepEqual(parts, { services: [], extensions: ["ext-a"] });
});
