/**
 * Tests that NetworkPolicies block ingress and egress, and that `why` reports them while nothing
 * enforces them. It needs a machine, because a container depends on the host's kernel.
 */
// @size long
import assert from "node:assert/strict";
import { withNetworkPolicies } from "$lib/config/mod.ts";
import { PROBE_NAMESPACE } from "$lib/kube/mod.ts";
import {
  AGNHOST,
  bootstrap,
  type Cluster,
  clusterTest,
  startCluster,
  untilHealthy,
} from "../support/kubernetes.ts";

const STEP_MS = 5 * 60_000;
const PORT = 8080;

/** Policies select the pods of `shop`. Those of `open` may send and receive everything. */
const PODS = {
  client: "shop",
  server: "shop",
  friend: "open",
  stranger: "open",
} as const;
type PodName = keyof typeof PODS;

const withRole = (role: PodName) => ({ podSelector: { matchLabels: { role } } });
const DENY_ALL = { podSelector: {}, policyTypes: ["Ingress", "Egress"] };
const FRIEND = { namespaceSelector: {}, ...withRole("friend") };

const POLICIES = [
  policy("shop", "deny", DENY_ALL),
  policy("shop", "from-friend", { ...withRole("server"), ingress: [{ from: [FRIEND] }] }),
  policy("shop", "to-friend", { ...withRole("client"), egress: [{ to: [FRIEND] }] }),
];

let cluster: Cluster;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

function policy(namespace: string, name: string, spec: object) {
  const metadata = { name, namespace };
  return { apiVersion: "networking.k8s.io/v1", kind: "NetworkPolicy", metadata, spec };
}

function pod([name, namespace]: [string, string]) {
  const container = { name, image: AGNHOST, args: ["netexec", `--http-port=${PORT}`] };
  return {
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name, namespace, labels: { role: name } },
    spec: { containers: [container] },
  };
}

/** Waits until a connection succeeds, or times out. Any other failure matches neither. */
async function expectConnection(from: PodName, to: PodName, expected: "open" | "dropped") {
  const { kubectl, until } = cluster;
  await until(async () => {
    const { status } = await kubectl.get("-n", PODS[to], "pod", to);
    const connect = ["/agnhost", "connect", "--timeout=5s", `${status.podIP}:${PORT}`];
    const { code, stderr } = await kubectl.run(["-n", PODS[from], "exec", from, "--", ...connect]);
    if (expected === "open") assert.equal(code, 0, stderr);
    else assert.match(stderr, /^TIMEOUT$/m);
  }, STEP_MS);
}

/** Waits until `why` reports exactly these problems of pods. */
async function expectProblems(...expected: string[]): Promise<void> {
  await cluster.until(async () => {
    const { stdout } = await cluster.talosctl.run(["why", "--all", "-o", "json"]);
    const codes: string[] = JSON.parse(stdout).causes.map(({ code }: { code: string }) => code);
    assert.deepEqual(codes.filter((code) => /^(pods|addon)\./.test(code)), expected, stdout);
  }, STEP_MS);
}

clusterTest("why reports the policies of a cluster that doesn't enforce them", async () => {
  cluster = await startCluster({ images: ["agnhost"], keepsConfig: true });
  const { kubectl, until } = cluster;
  await bootstrap(cluster);
  await untilHealthy(cluster);
  for (const name of new Set(Object.values(PODS))) {
    await kubectl.print(["create", "namespace", name]);
  }
  await until(async () => {
    await kubectl.apply(...POLICIES, ...Object.entries(PODS).map(pod));
  }, STEP_MS);
  await expectConnection("stranger", "server", "open");
  await expectConnection("client", "stranger", "open");
  await expectProblems("pods.policiesIgnored");
}, { startsMachine: true });

clusterTest("the setting of new clusters passes its trial, and blocks ingress", async () => {
  const file = await cluster.talosctl.file("enforcing.yaml", withNetworkPolicies(cluster.config));
  await cluster.talosctl.print(["apply-config", "-f", file]);
  await expectConnection("stranger", "server", "dropped");
  await expectConnection("friend", "server", "open");
});

clusterTest("a policy blocks egress", async () => {
  await expectConnection("client", "stranger", "dropped");
  await expectConnection("client", "friend", "open");
  await expectConnection("friend", "stranger", "open");
});

clusterTest("a policy that blocks the probe pod fails neither why nor a trial", async () => {
  await cluster.kubectl.apply(policy(PROBE_NAMESPACE, "deny", DENY_ALL));
  await expectProblems();
  // The trial of this change runs the probes of the pod network.
  const patch = { machine: { sysctls: { "net.ipv4.tcp_keepalive_time": "601" } } };
  await cluster.talosctl.print(["patch", "mc", "--patch", JSON.stringify(patch)]);
});
