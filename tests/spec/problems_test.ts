/** The commands that show problems, with nodes that give prepared answers. */
import assert from "node:assert/strict";
import type { MessageInitShape } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import type { Diagnosis } from "$lib/diagnosis/mod.ts";
import { PROBLEM_TYPES, type ProblemCode } from "$lib/problems/mod.ts";
import { testWorkload } from "$lib/workloads/testing.ts";
import {
  ClusterService,
  type Workload,
  Workload_History as History,
} from "$proto/cluster/cluster_pb.ts";
import { EtcdState, InspectService, type NodeProblemsSchema } from "$proto/inspect/inspect_pb.ts";
import type { Host } from "../../cmd/talosctl/host.ts";
import {
  targetNodes,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { Home, type Run } from "./spec.ts";

type Answer = Exclude<MessageInitShape<typeof NodeProblemsSchema>, { $typeName: string }>;

const C = "10.0.0.1";
const W = "10.0.0.2";

/** A control plane, which is the endpoint, and a worker. Tests change its properties. */
class Cluster {
  nodes = [{ name: "c", address: C, tainted: true, cordoned: false }, {
    name: "w",
    address: W,
    tainted: false,
    cordoned: false,
  }];
  removed: { name: string; address: string; age: { seconds: bigint }; listens: boolean }[] = [];
  /** By address. Other addresses do not answer. */
  answers: Record<string, Answer | undefined> = {
    [C]: { hostname: "c", addresses: [C], state: { machineType: "controlplane" } },
    [W]: { hostname: "w", addresses: [W], state: { machineType: "worker" } },
  };
  /** The steps of each probe. Without them, the role of the client may not probe. */
  steps: { name: string; detail?: string; remedy?: string }[] | undefined;
  probed: string[] = [];
  screen: Host["screen"] | undefined;
  /** The number of calls that ask for the probes of pods. */
  probeRequests = 0;
  /** Without them, the control plane doesn't have the method, like a Talos node. */
  workloads: Workload[] | undefined;
  skipped: { object: string; reason: string; namespace: string; exempt?: boolean }[] = [];
  /** Returns the error with which a request for the workloads fails, if it does. */
  workloadsError: (withExempt: boolean) => ConnectError | undefined = () => undefined;
  changes: { kind: string; name: string; manager: string; ageSeconds: number }[] = [];
  checks = ["waiting for etcd: ...", "waiting for etcd: OK"];

  report(node: string, code: ProblemCode, confirmed = true): void {
    this.answers[node]!.problems = [{ code, summary: PROBLEM_TYPES[code].summary, confirmed }];
  }

  async run(...args: string[]): Promise<Run> {
    const pki = await testPki();
    const { checks } = this;
    await using node = await TestNode.start(pki, (router) => {
      router.service(ClusterService, {
        async *healthCheck() {
          yield* checks.map((message) => ({ message }));
        },
        workloads: ({ changes, withExempt }) => {
          const error = this.workloadsError(withExempt);
          if (error) throw error;
          const { workloads, skipped } = this;
          if (!workloads) throw new ConnectError("unknown method", Code.Unimplemented);
          return { messages: [{ workloads, skipped, changes: changes ? this.changes : [] }] };
        },
      });
      router.service(InspectService, {
        probe: ({ target }, { requestHeader }) => {
          if (!this.steps) throw new ConnectError("requires os:operator", Code.PermissionDenied);
          this.probed.push(`${targetNodes(requestHeader)} to ${target}`);
          return { messages: [{ steps: this.steps }] };
        },
        problems: ({ members, probes }, { requestHeader }) => {
          if (probes) this.probeRequests++;
          return { messages: [this.#answer(targetNodes(requestHeader)[0], members)] };
        },
      });
    });
    await using home = await Home.make();
    await Deno.writeTextFile(home.at("c"), testTalosconfig(pki, { endpoints: [node.endpoint] }));
    return await home.run(
      args,
      { TALOSCONFIG: home.at("c") },
      this.screen && { screen: this.screen },
    );
  }

  /** Returns the causes of `why`, each as its code and nodes. */
  async causes(...args: string[]): Promise<string[]> {
    const { causes }: Diagnosis = JSON.parse((await this.run("why", "-o", "json", ...args)).stdout);
    return causes.map(({ code, nodes }) => `${code} ${nodes}`);
  }

  #answer(hostname: string | undefined, withMembers: boolean): Answer {
    const answer = this.answers[hostname ?? C];
    const error = answer ? "" : "rpc error: code = Unavailable desc = timed out";
    const workers = this.nodes.slice(1).map(({ address }) => address);
    const { nodes, removed } = this;
    const members = { controlPlanes: [C], workers, complete: true, nodes, removed };
    return {
      ...answer,
      ...hostname ? { metadata: { hostname, error } } : {},
      ...withMembers && answer?.hostname === "c" ? { members } : {},
    };
  }
}

Deno.test("talosctl health prints only the checks that it has waited for, and its result", async () => {
  const cluster = new Cluster();
  const healthy =
    'The cluster is healthy. Applications are not included; to check them, run "talosctl why".\n';
  assert.deepEqual(await cluster.run("health"), { code: 0, stdout: "", stderr: healthy });
  cluster.checks.unshift("waiting for a: ...", "waiting for a: not yet", "waiting for a: OK");
  assert.equal(
    (await cluster.run("health")).stderr,
    `waiting for a: not yet\nwaiting for a: OK\n${healthy}`,
  );
});

Deno.test("talosctl health fails for the problems of a worker for which why fails", async () => {
  const cluster = new Cluster();
  const health = () => cluster.run("health", "--wait-timeout", "0s");
  const codes = async () => [(await health()).code, (await cluster.run("why")).code];
  cluster.report(W, "disk.full", false);
  assert.deepEqual(await codes(), [0, 0]);
  cluster.report(W, "dns.serverSilent");
  assert.deepEqual(await codes(), [0, 0]);
  cluster.report(W, "disk.full");
  assert.deepEqual(await codes(), [1, 2]);
  assert.match((await health()).stderr, /10\.0\.0\.2: .* \[disk\.full\]; see "talosctl why"\n$/);
});

Deno.test("talosctl health fails for a workload that is down only if it is in kube-system", async () => {
  const cluster = new Cluster();
  const pod = { name: "web-1", node: "w", reason: "no such file", ageSeconds: 300 };
  const down = (namespace: string) => testWorkload({ namespace, ready: 0, failing: [pod] });
  const health = () => cluster.run("health", "--wait-timeout", "0s");
  cluster.workloads = [down("shop"), down("blog")];
  assert.deepEqual([(await health()).code, (await cluster.run("why")).code], [0, 2]);
  cluster.workloads = [down("kube-system")];
  const { code, stderr } = await health();
  assert.deepEqual([code, (await cluster.run("why")).code], [1, 2]);
  assert.match(stderr, /\(Deployment kube-system\/web\) \[workload\.failing\]/);
});

Deno.test("talosctl why shows a workload at once, and exits with 2 after a minute without it", async () => {
  const cluster = new Cluster();
  cluster.changes = [{ kind: "clusterrole", name: "dns", manager: "helm", ageSeconds: 74 }];
  const failFor = (seconds: number) => {
    const pod = { name: "web-1", node: "w", reason: "not ready", ageSeconds: seconds, vague: true };
    const past = { history: History.UNCHANGED, downSeconds: seconds };
    cluster.workloads = [testWorkload({ ready: 0, failing: [pod], ...past })];
  };
  failFor(1);
  const early = await cluster.run("why");
  assert.match(early.stdout, /shop\/web has 0 of 2 pods ready[^]*this is new/);
  assert.deepEqual([early.code, (await cluster.run("status")).code], [0, 0]);
  failFor(60);
  const { code, stdout } = await cluster.run("why");
  assert.match(
    stdout,
    /Changes: +clusterrole\/dns was edited by “helm”, 14 s earlier\n +Cause: +unknown/,
  );
  assert.deepEqual([code, (await cluster.run("status")).code], [2, 2]);
});

Deno.test("talosctl health lets the nodes probe, and waits for a probe that has just failed", async () => {
  const cluster = new Cluster();
  cluster.report(C, "pods.notScheduled", false);
  const { code, stderr } = await cluster.run("health", "--wait-timeout", "0s");
  assert.match(stderr, /\[pods\.notScheduled\]/);
  assert.deepEqual([code, cluster.probeRequests], [1, 2]);
});

Deno.test("talosctl why and status fail as soon as a probe finds that nothing is scheduled", async () => {
  for (const code of ["pods.notScheduled", "pods.notCreated"] as const) {
    const cluster = new Cluster();
    cluster.report(C, code, false);
    const codes = [(await cluster.run("why")).code, (await cluster.run("status")).code];
    assert.deepEqual(codes, [2, 2], code);
  }
});

Deno.test("talosctl status and health fail while etcd has no quorum, before a problem says so", async () => {
  const cluster = new Cluster();
  cluster.answers[C]!.state = { machineType: "controlplane", etcd: EtcdState.NO_QUORUM };
  const status = await cluster.run("status");
  assert.match(status.stdout, /no quorum/);
  const health = await cluster.run("health", "--wait-timeout", "0s");
  assert.match(health.stderr, /10\.0\.0\.1: etcd has no quorum/);
  assert.deepEqual([status.code, health.code], [2, 1]);
});

Deno.test("talosctl health waits after one etcd stall, and status fails if stalls continue", async () => {
  const cluster = new Cluster();
  cluster.answers[C]!.state = { machineType: "controlplane", etcd: EtcdState.QUORUM };
  cluster.report(C, "etcd.stalling", false);
  const health = await cluster.run("health", "--wait-timeout", "0s");
  assert.match(health.stderr, /\[etcd\.stalling\]/);
  assert.deepEqual([health.code, (await cluster.run("status")).code], [1, 0]);
  cluster.report(C, "etcd.stalling");
  const status = await cluster.run("status");
  assert.match(status.stdout, / slow .*etcd is stalling/);
  assert.equal(status.code, 2);
});

Deno.test("talosctl why gives a repair one line, and still says what it has checked", async () => {
  const cluster = new Cluster();
  cluster.workloads = [];
  const repair = { code: "node.repaired", subject: "kube-proxy", detail: "it has hung" };
  cluster.answers[C]!.problems = [{ ...repair, age: { seconds: 600n }, confirmed: true }];
  const { code, stdout, stderr } = await cluster.run("why", "--all");
  assert.equal(
    stdout,
    `Earlier: 10 min ago on ${C} (c): The node repaired itself (kube-proxy): it has hung\n`,
  );
  assert.match(stderr, /^Checked: [^]*^No problems found on 2 nodes\.\nNot checked: .*\n$/m);
  assert.equal(code, 0);
  assert.doesNotMatch((await cluster.run("status")).stdout, /repaired/);
});

/** Asserts that `why`, `status` and `health` all report a check that could not run. */
async function assertUnchecked(cluster: Cluster, reason: RegExp, namespace = ""): Promise<void> {
  for (const command of ["why", "status"]) {
    const { code, stderr } = await cluster.run(command);
    assert.equal(code, 1, stderr);
    assert.match(stderr, new RegExp(`^Not fully checked: .*${reason.source}`, "m"));
    assert.doesNotMatch(stderr, /No problems found|Only minor/);
    const json = await cluster.run(command, "-o", "json");
    const [unchecked] = JSON.parse(json.stdout.replace(/^}\n[^]*/m, "}")).unchecked;
    assert.deepEqual([json.code, unchecked.namespace, unchecked.exempt], [1, namespace, false]);
  }
  const health = await cluster.run("health", "-n", C, "--wait-timeout", "100ms");
  const matters = ["", "kube-system"].includes(namespace);
  assert.equal(health.code, matters ? 1 : 0, health.stderr);
  if (matters) assert.match(health.stderr, reason);
}

Deno.test("why, status and health fail if the workloads cannot be read", async () => {
  const cluster = new Cluster();
  cluster.workloadsError = () => new ConnectError("out of memory", Code.Aborted);
  // A new problem must not hide that.
  cluster.report(W, "time.noAnswer", false);
  await assertUnchecked(cluster, /the workloads could not be read: .*out of memory/);
});

Deno.test("why, status and health fail if an error has prevented a probe", async () => {
  const cluster = new Cluster();
  cluster.answers[W]!.probeErrors = { dns: "no response in time" };
  await assertUnchecked(cluster, /the dns probe on 10\.0\.0\.2 could not finish/);
});

for (const namespace of ["evil", "kube-system"]) {
  Deno.test(`why and status name ${namespace} if a limit has cut its workloads short`, async () => {
    const cluster = new Cluster();
    cluster.workloads = [];
    cluster.skipped = [{ object: `Namespace ${namespace}`, reason: "too large", namespace }];
    await assertUnchecked(cluster, new RegExp(`exempt the namespace ${namespace} `), namespace);
  });
}

Deno.test("talosctl why exits with 0 if only an exempt namespace is not fully checked", async () => {
  const cluster = new Cluster();
  cluster.workloads = [];
  cluster.skipped = [{ object: "Namespace evil", reason: "slow", namespace: "evil", exempt: true }];
  const limited = await cluster.run("why");
  assert.equal(limited.code, 0);
  assert.match(limited.stderr, /^Not fully checked: .*the namespace is exempt\. Not checked: /m);

  cluster.skipped = [];
  cluster.workloadsError = (withExempt) =>
    withExempt ? new ConnectError("too slow", Code.Aborted) : undefined;
  const failed = await cluster.run("why");
  assert.equal(failed.code, 0);
  assert.match(failed.stderr, /^Not fully checked: “exempt namespaces: too slow”/m);
});

Deno.test("talosctl why ends with one line about what it hasn't checked, also after a failure", async () => {
  const cluster = new Cluster();
  cluster.workloads = [];
  cluster.skipped = [..."abcde"].map((name) => ({
    object: `Pod evil/${name}`,
    reason: "large",
    namespace: "evil",
  }));
  cluster.report(W, "disk.full");
  const { code, stderr } = await cluster.run("why");
  assert.equal(code, 2);
  // This control plane has run none of its optional checks.
  assert.match(
    stderr,
    /^Not fully checked: .*; 3 more .* Not checked: restarts of ready pods.*\n$/,
  );
});

Deno.test("talosctl why exits with 0 if the control plane has no method for workloads", async () => {
  const { code, stderr } = await new Cluster().run("why");
  assert.equal(code, 0);
  assert.match(stderr, /^Not checked: your own pods/m);
});

Deno.test("talosctl why answers with a fresh repair, and gives no advice for its symptoms", async () => {
  const cluster = new Cluster();
  cluster.answers[W]!.problems = [
    { code: "pods.staleServices", age: { seconds: 20n } },
    { code: "node.repaired", subject: "kube-proxy", age: { seconds: 5n }, confirmed: true },
  ];
  const { stdout } = await cluster.run("why");
  assert.match(stdout, /^10.*\[node\.repaired\]\n[^]*Effects: +Changes to Services/);
  assert.doesNotMatch(stdout, /To do|Earlier/);
});

Deno.test("talosctl why names the workers that do not answer, and says if they failed at once", async () => {
  const cluster = new Cluster();
  delete cluster.answers[W];
  const why = async (...silentSeconds: bigint[]) => {
    cluster.nodes.splice(
      1,
      Infinity,
      ...silentSeconds.map((seconds, at) => ({
        name: `w${at}`,
        address: `10.0.0.${at + 2}`,
        tainted: false,
        cordoned: false,
        heartbeatAge: { seconds },
      })),
    );
    return (await cluster.run("why")).stdout;
  };
  const together = await why(100n, 108n);
  assert.match(together, /^10\.0\.0\.2 \(w0\), 10\.0\.0\.3 \(w1\): The node is unreachable/);
  assert.match(together, /2 nodes lost contact with Kubernetes at the same time/);
  assert.doesNotMatch(await why(100n, 900n), /same time/);
});

Deno.test("talosctl why tells a machine that is off from a blocked port and a small MTU", async () => {
  const cluster = new Cluster();
  delete cluster.answers[W];
  const ping = { name: "ping" };
  const mtu = { name: "mtu", detail: "packets of 1200 bytes get through" };
  const tcp = { name: "tcp", detail: "port 50000 does not respond" };
  const cases: [Cluster["steps"], RegExp][] = [
    [undefined, /\[node\.unreachable\]\n {2}What: +“timed out”\n/],
    [
      [ping, { ...tcp, remedy: "x" }],
      /\[node\.unreachable\]\n.*not respond to ping[^]*check the node's power/,
    ],
    [[ping, mtu, { ...tcp, remedy: "x" }], /\[node\.apiUnreachable\][^]*reach TCP port 50000/],
    [[ping, mtu, tcp], /\[node\.apiUnreachable\][^]*overloaded/],
    [[ping, { ...mtu, remedy: "x" }], /\[node\.smallMtu\]\n.*from c: packets of 1200 bytes/],
    [
      [{ name: "name", remedy: "check the name" }],
      /\[node\.unreachable\][^]*name is correct[^]*machine\.network\s+on\s+c\b/,
    ],
  ];
  for (const [steps, expected] of cases) {
    cluster.steps = steps;
    for (const nodes of [[], ["-n", W]]) {
      const { code, stdout } = await cluster.run("why", ...nodes);
      assert.match(stdout, expected);
      assert.equal(code, 2);
    }
  }
  cluster.steps = [ping, { ...mtu, remedy: "x" }];
  assert.deepEqual(await cluster.causes(), [`node.smallMtu ${W}`]);
  assert.deepEqual([...new Set(cluster.probed)], [`${C} to ${W}:50000`]);
});

Deno.test("talosctl why does not take the machine that has the address of a worker for it", async () => {
  const cluster = new Cluster();
  cluster.answers[W] = cluster.answers[C];
  // A virtual IP is not among the addresses of a node, but a static one is.
  for (const addresses of [[C], [C, W], [W, C]]) {
    cluster.answers[C]!.addresses = addresses;
    assert.deepEqual(await cluster.causes(), [`node.addressTaken ${W}`]);
    assert.deepEqual(await cluster.causes("-n", W), [`node.addressTaken ${W}`]);
    assert.deepEqual(await cluster.causes("-n", C), []);
    assert.match((await cluster.run("status")).stdout, /^10\.0\.0\.1 +c .*\n10\.0\.0\.2 +w .*\n$/m);
  }
  cluster.nodes[1]!.address = C;
  assert.deepEqual(await cluster.causes(), ["node.addressTaken w"]);
});

Deno.test("talosctl why accepts a Node whose name differs from the host name", async () => {
  const cluster = new Cluster();
  for (const name of ["w.example.org", "i-0123"]) {
    cluster.nodes[1]!.name = name;
    assert.deepEqual(await cluster.causes(), []);
  }
});

Deno.test("talosctl why fails only if every node that takes pods is cordoned", async () => {
  const cluster = new Cluster();
  cluster.nodes[1]!.cordoned = true;
  for (const nodes of [[], ["-n", W]]) {
    const { code, stdout } = await cluster.run("why", ...nodes);
    assert.match(stdout, /^10\.0\.0\.2 .*\[node\.allCordoned\][^]*"kubectl uncordon w"/);
    assert.equal(code, 2);
  }
  cluster.nodes[0]!.tainted = false;
  assert.deepEqual(await cluster.causes(), [`node.cordoned ${W}`]);
  assert.equal((await cluster.run("why")).code, 0);
  cluster.nodes[0]!.tainted = true;
  delete cluster.answers[W];
  assert.deepEqual(await cluster.causes(), [`node.unreachable ${W}`]);
});

Deno.test("talosctl why fails for a deleted node that runs, and names one that is gone for an hour", async () => {
  const cluster = new Cluster();
  cluster.nodes.pop();
  cluster.report(W, "node.notRegistered", false);
  const removed = { name: "w", address: W, age: { seconds: 7_200n }, listens: true };
  cluster.removed = [removed];
  assert.deepEqual(await cluster.causes(), [`node.notRegistered ${W}`]);
  assert.equal((await cluster.run("why")).code, 2);
  // After a reset, the machine listens in maintenance mode.
  delete cluster.answers[W];
  for (const listens of [true, false]) {
    Object.assign(removed, { listens, age: { seconds: 7_200n } });
    assert.deepEqual(await cluster.causes(), []);
    removed.age = { seconds: 60n };
    assert.deepEqual(await cluster.causes(), [`node.removed ${W}`]);
    assert.equal((await cluster.run("why")).code, 0);
  }
});

Deno.test("talosctl dashboard shows the status of all nodes at its top", async () => {
  const cluster = new Cluster();
  cluster.report(W, "disk.full");
  const shown = Promise.withResolvers<string>();
  const limit = setTimeout(() => shown.resolve("q"), 20_000);
  let screen: readonly string[] = [];
  cluster.screen = () => ({
    draw() {},
    paint(lines) {
      screen = lines;
      if (lines[0]?.includes("PROBLEM")) shown.resolve("q");
    },
    size: () => ({ columns: 120, rows: 24 }),
    key: () => shown.promise,
    [Symbol.asyncDispose]: () => Promise.resolve(),
  });
  const { code } = await cluster.run("dashboard");
  clearTimeout(limit);
  assert.deepEqual([code, screen.length], [0, 24]);
  assert.match(screen[1]!, /10\.0\.0\.1 +c +controlplane/);
  assert.match(screen[2]!, /10\.0\.0\.2 +w +worker .*\/var is almost full/);
});
