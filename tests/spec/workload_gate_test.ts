/** Tests what a run does with workloads that a control plane cannot read. */
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { execute } from "$lib/cli/mod.ts";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { talosctl } from "../../cmd/talosctl/program.ts";
import type { Session } from "../../cmd/talosctl/session.ts";
import { FakeReleases } from "./fake_releases.ts";

shortenSleeps(100);

const UPGRADE = "upgrade --image registry.test/installer:v0.6.0";

function unreadable(): never {
  throw new ConnectError("the list is too slow", Code.Unavailable);
}

Deno.test("a run that cannot measure the workloads stops before its first step", async () => {
  await using cluster = await FakeReleases.start();
  cluster.workloads = unreadable;
  const { code, stderr } = await cluster.run(UPGRADE);
  assert.equal(code, 1);
  assert.match(stderr, /too slow; .*--skip-workload-check.*talos\.dev\/workload-check=false/);
  assert.match(stderr, /Stopped: nothing was changed/);
  assert.deepEqual(cluster.events, []);
  assert.equal((await cluster.run(`${UPGRADE} --skip-workload-check`)).code, 0);
});

Deno.test("a run needs no flag if Kubernetes goes down while it measures", async () => {
  await using cluster = await FakeReleases.start();
  cluster.workloads = () => {
    cluster.listsNodes = false;
    unreadable();
  };
  const { code, stderr } = await cluster.run(UPGRADE);
  assert.equal(code, 0, stderr);
  assert.match(stderr, /your workloads will not be checked, because Kubernetes is not responding/);
});

Deno.test("a run also stops if Kubernetes is up, but lists neither Nodes nor workloads", async () => {
  await using cluster = await FakeReleases.start();
  cluster.listsNodes = false;
  cluster.workloads = () => {
    throw new ConnectError("the list is too slow", Code.Aborted);
  };
  const { code, stderr } = await cluster.run(UPGRADE);
  assert.equal(code, 1);
  assert.match(stderr, /Cannot check your workloads/);
});

const TOO_MANY = {
  object: "Namespace evil",
  reason: "too many",
  namespace: "evil",
  incomplete: true,
};
const EXEMPT_EVIL = /exempt the namespace evil from this check/;

Deno.test("a rollout stops and names the namespace whose workloads it cannot all read", async () => {
  await using cluster = await FakeReleases.start();
  cluster.workloads = () => ({ skipped: [TOO_MANY] });
  const { code, stdout, stderr } = await cluster.run(`${UPGRADE} -o json`);
  assert.equal(code, 1);
  assert.match(stderr, EXEMPT_EVIL);
  assert.match(stdout, EXEMPT_EVIL);
  assert.deepEqual(cluster.events, []);
});

for (const [namespace, status] of [["evil", 1], ["shop", 0]] as const) {
  Deno.test(`a rollout that requires ${namespace}/web exits with ${status} if evil overflows`, async () => {
    await using cluster = await FakeReleases.start();
    const web = { kind: "Deployment", namespace, name: "web", wanted: 1, ready: 1 };
    const later = { workloads: namespace === "evil" ? [] : [web], skipped: [TOO_MANY] };
    cluster.workloads = () => cluster.events.length > 0 ? later : { workloads: [web] };
    const { code, stderr } = await cluster.run(`${UPGRADE} --timeout 3s`);
    assert.equal(code, status, stderr);
    assert.equal(EXEMPT_EVIL.test(stderr), status === 1);
  });
}

Deno.test("a rollout only warns about a shortened object without a namespace", async () => {
  await using cluster = await FakeReleases.start();
  cluster.workloads = () => ({ skipped: [{ object: "Deployment evil/big", reason: "too large" }] });
  const { code, stderr } = await cluster.run(UPGRADE);
  assert.equal(code, 0, stderr);
  assert.match(stderr, /^warning: not fully checked: “Deployment evil\/big: too large”$/m);
});

Deno.test("a run is not done if a node port no longer answers at its end", async () => {
  await using cluster = await FakeReleases.start();
  const { address } = cluster.nodes[1]!;
  const web = { owner: "Service shop/web", namespace: "shop", protocol: "tcp", port: 30080 };
  cluster.ports = [{ ...web, ready: true }];
  cluster.isOpen = (target) => target !== address || cluster.events.length === 0;
  const { code, stderr } = await cluster.run(UPGRADE);
  assert.equal(code, 1, stderr);
  assert.ok(
    stderr.includes(`\nService shop/web is no longer reachable at ${address}:30080\n`),
    stderr,
  );
  assert.match(stderr, /^Stopped: /m);
});

const AGENT = { kind: "DaemonSet", namespace: "infra", name: "agent", wanted: 3, ready: 3 };
const BROKEN_AGENT = { ...AGENT, ready: 2, failing: [{ name: "agent-x", reason: "no file" }] };
const LISTED = /^Currently failing .*\n {2}DaemonSet infra\/agent has 2 of 3 .*“no file”\n/m;

Deno.test("a run that is done names a workload that was broken before it", async () => {
  await using cluster = await FakeReleases.start();
  cluster.workloads = () => ({ workloads: [BROKEN_AGENT] });
  const { code, stderr } = await cluster.run(UPGRADE);
  assert.equal(code, 0, stderr);
  assert.match(stderr, LISTED);
});

Deno.test("a run that a node has stopped names a workload that fails meanwhile", async () => {
  await using cluster = await FakeReleases.start();
  cluster.a.canSwitch = false;
  cluster.workloads = () => ({ workloads: [cluster.events.length > 0 ? BROKEN_AGENT : AGENT] });
  const { stderr } = await cluster.run("rollback");
  assert.match(stderr, LISTED);
});

/** Runs `upgrade`, interrupts it at the first line that contains `text`, and returns its stderr. */
async function interruptAt(cluster: FakeReleases, text: string): Promise<string> {
  let session: Session | undefined;
  let stderr = "";
  const output = {
    out() {},
    err(line: string) {
      stderr += line;
      if (line.includes(text)) session?.interrupt();
    },
  };
  const host = denoHost({ HOME: cluster.home.path, TALOSCONFIG: "config" }, output);
  const program = talosctl(output, host, (opened) => session = opened);
  assert.equal(await execute(program, UPGRADE.split(" "), output), 130);
  return stderr;
}

Deno.test("an interrupted run names the workload that it waits for, and frees the lock", async () => {
  await using cluster = await FakeReleases.start();
  cluster.workloads = () => ({ workloads: [cluster.events.length > 0 ? BROKEN_AGENT : AGENT] });
  assert.match(await interruptAt(cluster, "waiting: DaemonSet"), LISTED);
  assert.equal(cluster.isLocked, false);
});

Deno.test("an interrupted run does not report a node that continues as failed", async () => {
  await using cluster = await FakeReleases.start();
  const stderr = await interruptAt(cluster, "the node is not responding");
  assert.ok(stderr.includes(`  In progress when interrupted: ${cluster.a.address}\n`), stderr);
  assert.doesNotMatch(stderr, /Failed/);
});

Deno.test("sync says once that it waits for a trial, and ends with the verdict", async () => {
  await using cluster = await FakeReleases.start();
  for (const node of cluster.nodes) node.versions.A = "v0.6.0";
  cluster.b.trialPolls = 4;
  const { stderr } = await cluster.home.run(["sync", "--yes"]);
  assert.equal(stderr.match(/waiting for b, which has a configuration on trial$/gm)?.length, 1);
  assert.match(stderr, /^Done: .*; b kept the change that was on trial\.$/m);
});
