/** Measures how much memory a tenant's objects make PID 1 and the process `workloads` allocate. */
// @size ci, long
import assert from "node:assert/strict";
import { V8_FLAGS } from "$lib/role/mod.ts";
import { FakeApiServer, type ObjectSeries } from "../support/fake_api_server.ts";
import { EMPTY_SOURCES_SPEC } from "../support/hostile_objects.ts";

/** The flags that each role adds on a node, and how much its anonymous memory may grow. */
const ROLES = {
  machined: { flags: ["--max-semi-space-size=2"], maxMib: 100 },
  workloads: { flags: ["--max-semi-space-size=4", "--max-old-space-size=256"], maxMib: 200 },
} as const;

const TEMPLATE = { spec: { containers: [{ name: "web" }] } };

/** It is listed after the tenant, and its Deployment lacks a pod. */
const SHOP: readonly ObjectSeries[] = [
  { plural: "pods", namespace: "shop", count: 1, rest: { spec: { nodeName: "w1" } } },
  {
    plural: "deployments",
    namespace: "shop",
    count: 1,
    rest: { spec: { replicas: 1, template: TEMPLATE } },
  },
];

function evil(plural: string, count: number, rest: object, metadata?: object): ObjectSeries {
  return { plural, namespace: "evil", count, rest, ...metadata && { metadata } };
}

function evilPods(count: number, spec: object, metadata?: object): ObjectSeries {
  const rest = { spec: { ...spec, nodeName: "w1" }, status: { phase: "Pending" } };
  return evil("pods", count, rest, metadata);
}

function evilDeployments(count: number, replicas: number, template: object): ObjectSeries {
  return evil("deployments", count, { spec: { replicas, template } });
}

function mapOf(count: number): Record<string, string> {
  return Object.fromEntries(
    Array.from({ length: count }, (_, at) => [`${at}`.padEnd(200, "k"), ""]),
  );
}

const SELECTOR = {
  matchExpressions: Array(38).fill({ key: "a", operator: "In", values: Array(1_024).fill("") }),
};
const CONTAINERS = Array(20).fill({ name: "c", volumeMounts: Array(200).fill({ name: "v" }) });
const LARGEST_SPEC = { volumes: [{ projected: { sources: Array(700_000).fill({}) } }] };

interface Case {
  readonly role: keyof typeof ROLES;
  readonly what: string;
  readonly objects: readonly ObjectSeries[];
  /** Whether the tenant hits a limit, which has to be reported. */
  readonly isSkipped?: true;
  readonly isLong?: true;
}

const CASES: readonly Case[] = [
  {
    role: "machined",
    what: "260 pods with empty sources",
    objects: [evilPods(260, EMPTY_SOURCES_SPEC)],
  },
  {
    role: "workloads",
    what: "120 Deployments with empty sources",
    objects: [evilDeployments(120, 0, { spec: EMPTY_SOURCES_SPEC })],
  },
  ...[
    {
      role: "machined",
      what: "pods with 700,000 empty sources",
      objects: [evilPods(20, LARGEST_SPEC)],
    },
    {
      role: "machined",
      what: "pods with 9 MB of escaped characters",
      objects: [evilPods(10, { containers: [{ name: "c", args: ["\x01".repeat(1_500_000)] }] })],
    },
    {
      role: "machined",
      what: "pods with many labels and mounts",
      objects: [evilPods(300, { containers: CONTAINERS }, { labels: mapOf(1_000) })],
      isSkipped: true,
    },
    {
      role: "machined",
      what: "500 NetworkPolicies with empty values",
      objects: [
        evil("networkpolicies", 500, {
          spec: { podSelector: { matchLabels: mapOf(1_000) }, ingress: [SELECTOR] },
        }),
      ],
    },
    {
      role: "workloads",
      what: "100,000 small failing Deployments",
      objects: [evilDeployments(100_000, 1, TEMPLATE)],
      isSkipped: true,
    },
    {
      role: "workloads",
      what: "many failing Jobs, pods, claims and Services",
      objects: [
        evil("jobs", 10_000, { status: {} }),
        evil("persistentvolumeclaims", 2_000, { status: {} }),
        evil("services", 10_000, { spec: { type: "LoadBalancer", selector: { app: "a" } } }),
        evilPods(2_000, { containers: CONTAINERS }, { labels: mapOf(100) }),
      ],
      isSkipped: true,
    },
    {
      role: "workloads",
      what: "large pods, Events, Services, EndpointSlices and NetworkPolicies",
      objects: [
        evilDeployments(1, 1, TEMPLATE),
        evilPods(10, LARGEST_SPEC),
        evil("events", 6_000, { involvedObject: { name: "a" }, message: "é😀".repeat(2_000) }),
        evil("services", 200, { spec: { ports: Array(1_000).fill({ port: 1, nodePort: 1 }) } }),
        evil("endpointslices", 300, {
          endpoints: Array(1_000).fill({ targetRef: { kind: "Pod", name: "n".repeat(200) } }),
        }, { labels: { "kubernetes.io/service-name": "o0" } }),
        evil("networkpolicies", 200, { spec: { podSelector: SELECTOR } }),
      ],
      isSkipped: true,
    },
  ].map((one) => ({ ...one, isLong: true }) as Case),
];

const isLongRun = Deno.env.get("TEST_SIZE") === "long";

for (const { role, what, objects, isSkipped, isLong = false } of CASES) {
  if (isLong !== isLongRun) continue;
  Deno.test({
    name: `${role} stays within its memory and still sees another namespace with ${what}`,
    ignore: Deno.build.os !== "linux",
    async fn() {
      await using server = new FakeApiServer([...objects, ...SHOP]);
      const flags = `--v8-flags=${[...V8_FLAGS, ...ROLES[role].flags].join()}`;
      const reader = new URL("./_memory_reader.ts", import.meta.url).href;
      const args = ["run", "-A", "--no-check", flags, reader, role, server.url];
      const { success, stdout, stderr } = await new Deno.Command(Deno.execPath(), { args })
        .output();
      assert.ok(success, new TextDecoder().decode(stderr).slice(0, 2_000));
      const { addedMib, seen, skipped } = JSON.parse(new TextDecoder().decode(stdout));
      assert.ok(addedMib <= ROLES[role].maxMib, `it grew by ${addedMib} MiB`);
      const expected = role === "machined"
        ? ["pod shop/o0"]
        : ["Deployment shop/o0", "Pod shop/o0"];
      assert.deepEqual(seen, expected);
      // On a slow host, the tenant can also hit the limit on time.
      assert.ok(skipped.every((namespace: string) => namespace === "evil"));
      assert.ok(!isSkipped || skipped.length > 0);
    },
  });
}
