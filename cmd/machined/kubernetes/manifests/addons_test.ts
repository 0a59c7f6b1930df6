// @isolated It runs a real API server, which would hold up a group.
import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import type { ContainerStatus, Pod } from "$lib/kube/mod.ts";
import { advice } from "$lib/problems/mod.ts";
import {
  KubernetesControlPlaneConfig,
  Manifest,
  MANIFESTS_APPLIED,
  ManifestStatus,
  ProblemChecks,
  ProblemResource,
} from "$lib/resources/mod.ts";
import { putControlPlane } from "../../testing.ts";
import { RealControlPlane } from "../testing.ts";
import { addonCheck, editProblems, podProblems } from "./addons.ts";
import { applyToCluster } from "./apply.ts";

function pod(node: string, isReady: boolean, status: Partial<ContainerStatus> = {}): Pod {
  return {
    metadata: { name: `pod-${node}` },
    spec: { nodeName: node },
    status: {
      conditions: [{ type: "Ready", status: isReady ? "True" : "False" }],
      containerStatuses: [{ name: "a", ...status }],
    },
  };
}

const lastState = { terminated: { exitCode: 1, message: "starting\nno such interface\n" } };
const CRASHED = { state: { waiting: { reason: "CrashLoopBackOff" } }, lastState };

function found(...pods: Pod[]): string[] {
  return podProblems("kube-flannel", pods).map(({ code, detail }) => `${code}: ${detail}`);
}

Deno.test("podProblems() names the node and quotes the output of a pod that keeps exiting", () => {
  assert.deepEqual(found(pod("a", true), pod("b", false, CRASHED)), [
    "addon.failing: kube-flannel on b: container a exits with code 1: starting; no such interface",
  ]);
});

Deno.test("podProblems() quotes why the kubelet cannot create a container", () => {
  const waiting = { reason: "CreateContainerConfigError", message: 'configmap "x" not found' };
  assert.deepEqual(found(pod("a", false, { state: { waiting } })), [
    'addon.failing: kube-flannel on a: CreateContainerConfigError: configmap "x" not found',
  ]);
});

Deno.test("podProblems() ignores an earlier exit, and a pod whose node may be off", () => {
  const running = { state: { running: { startedAt: "2026-01-01T00:00:00Z" } }, lastState };
  assert.deepEqual(found(pod("a", true, running), pod("b", false, running)), []);
});

Deno.test("podProblems() ignores a program that the SIGTERM of a shutdown has ended", () => {
  const stopped = { state: { terminated: { exitCode: 143 } } };
  assert.deepEqual(found(pod("a", true), pod("b", false, stopped)), []);
});

Deno.test("podProblems() ignores the exit of a pod that has ended and was replaced", () => {
  const killed = pod("b", false, { state: { terminated: { exitCode: 137 } } });
  const ended = { ...killed, status: { ...killed.status, phase: "Failed" } };
  assert.deepEqual(found(pod("a", true), ended), []);
});

Deno.test("podProblems() reports an add-on without a ready pod", () => {
  assert.deepEqual(found(), ["addon.notReady: kube-flannel has no pods"]);
  assert.deepEqual(found(pod("a", false)), ["addon.notReady: no kube-flannel pod is ready"]);
  assert.match(
    found(pod("a", false), pod("a", false)).join(),
    /is ready; all of the pods are on a$/,
  );
});

Deno.test("editProblems() blames an edit only for a failure of that add-on without a cause", () => {
  const codes = (...known: string[]) => {
    const problems = known.map((code) => {
      const explains = code === "pods.noNetwork" ? ["pods.noDns"] : [];
      return { code, subject: "", explains, isConfirmed: true };
    });
    const edit = {
      description: "it was edited",
      remedy: advice("addon.undoRollout", { object: "deployment/coredns" }),
    };
    return editProblems("coredns", problems, edit).map(({ code }) => code);
  };
  assert.deepEqual(codes("pods.noDns"), ["addon.edited"]);
  assert.deepEqual(codes("pods.staleServices"), []);
  assert.deepEqual(codes("pods.noDns", "pods.noNetwork"), []);
});

const labels = { app: "kube-proxy" };
const PROXY = {
  apiVersion: "apps/v1",
  kind: "DaemonSet",
  metadata: { namespace: "kube-system", name: "kube-proxy" },
  spec: {
    selector: { matchLabels: labels },
    template: { metadata: { labels }, spec: { containers: [{ name: "a", image: "a" }] } },
  },
};

testsWith("etcd", "kube-apiserver")(
  "addonCheck() reports a deleted add-on until it can recreate it",
  async () => {
    await using plane = await RealControlPlane.start();
    await using world = new ControllerHarness([]);
    await putControlPlane(world);
    const own = { ...plane.configs["kube-apiserver"], localPort: plane.sources.localPort };
    await world.put(KubernetesControlPlaneConfig, "kube-apiserver", own);
    await world.put(Manifest, "10-kube-proxy", [PROXY]);
    await world.put(ManifestStatus, MANIFESTS_APPLIED, { manifestsApplied: ["10-kube-proxy"] });
    const endpoints = [plane.member.clientUrl];
    const check = addonCheck(
      systemClock,
      (objects, target, signal) =>
        applyToCluster(objects, { ...target, etcd: { ...target.etcd, endpoints } }, signal),
    );
    const checks = new ProblemChecks();
    {
      await using _webhook = await plane.refuse("daemonsets");
      using kube = plane.client();
      let count = 0;
      await eventually(() =>
        assert.rejects(
          kube.apply({ ...PROXY, metadata: { ...PROXY.metadata, name: `a${++count}` } }, {
            manager: "a",
          }),
          /calling webhook/,
        )
      );
      world.engine.register(checks.controller(check));
      const problem = await world.until(ProblemResource, "addon.missing/kube-proxy");
      assert.match(problem?.detail ?? "", /calling webhook .* connection refused$/);
    }
    await eventually(async () => {
      await checks.repeat();
      assert.ok(await world.find(ProblemResource, "addon.recreated/kube-proxy"));
    });
    assert.equal(await world.find(ProblemResource, "addon.missing/kube-proxy"), undefined);
  },
);
