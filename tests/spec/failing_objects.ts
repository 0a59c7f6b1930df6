/** Creates Kubernetes objects in a real control plane, and writes what a kubelet would report. */
import assert from "node:assert/strict";
import { eventually } from "$lib/clock/testing.ts";
import { type KubeClient, type KubeObject, type Pod, TYPES } from "$lib/kube/mod.ts";

export const WAIT = { limitMs: 90_000, pauseMs: 300 };
/** Without a kubelet, only a pod without a grace period ever disappears. */
const ON_NODE = { nodeName: "w1", terminationGracePeriodSeconds: 0 };

export function secondsAgo(seconds: number): string {
  return new Date(Date.now() - seconds * 1_000).toISOString().replace(/\.\d+/, "");
}

export function template(app: string, spec: object = {}): { metadata: object; spec: object } {
  const containers = [{ name: "app", image: "app", resources: { limits: { memory: "64Mi" } } }];
  return { metadata: { labels: { app } }, spec: { ...ON_NODE, containers, ...spec } };
}

/** Returns the status of a pod that started an hour ago, and has one container. */
export function podStatus(phase: string, container: object, changedSeconds = 0): object {
  const isReady = "ready" in container && container.ready;
  const lastTransitionTime = secondsAgo(changedSeconds);
  const hasEnded = phase === "Failed" || phase === "Succeeded";
  return {
    phase,
    startTime: secondsAgo(3_600),
    podIP: "192.0.2.1",
    podIPs: [{ ip: "192.0.2.1" }],
    conditions: [
      { type: "Ready", status: isReady ? "True" : "False", lastTransitionTime },
      {
        type: "PodReadyToStartContainers",
        status: hasEnded ? "False" : "True",
        lastTransitionTime: secondsAgo(hasEnded ? 0 : 3_600),
      },
    ],
    containerStatuses: [
      { name: "app", image: "app", imageID: "", ready: false, restartCount: 0, ...container },
    ],
  };
}

export function exit(exitCode: number, more: object = {}): object {
  return { terminated: { exitCode, startedAt: secondsAgo(3), finishedAt: secondsAgo(2), ...more } };
}

export const ready = (): object =>
  podStatus("Running", { ready: true, state: { running: {} } }, 3_000);
export const succeeded = (): object => podStatus("Succeeded", { state: exit(0) });
export const failed = (message: string): object =>
  podStatus("Failed", { state: exit(1, { message }) });

export function waiting(reason: string, message: string): object {
  return podStatus("Pending", { state: { waiting: { reason, message } } });
}

export function crashing(more: object): object {
  const state = { waiting: { reason: "CrashLoopBackOff" } };
  return podStatus("Running", { state, lastState: exit(3, more), restartCount: 4 });
}

/** An entry for the `ownerReferences` of another object. */
type Reference = object;

/** The objects in one namespace. */
export class TestNamespace {
  private constructor(readonly kube: KubeClient, readonly name: string) {}

  static async create(kube: KubeClient, name: string): Promise<TestNamespace> {
    const labels = { "pod-security.kubernetes.io/enforce": "privileged" };
    await kube.create(TYPES.namespaces, {}, { metadata: { name, labels } });
    const namespace = new TestNamespace(kube, name);
    await namespace.apply("v1", "ServiceAccount", "default");
    return namespace;
  }

  async apply(
    apiVersion: string,
    kind: string,
    name: string,
    rest = {},
    more = {},
  ): Promise<Reference> {
    const object = { apiVersion, kind, ...rest, metadata: { name, namespace: this.name, ...more } };
    let stored: KubeObject | undefined;
    // A new custom resource definition takes a moment.
    await eventually(async () => {
      stored = await this.kube.apply(object, { manager: "kubectl", force: true });
    }, WAIT);
    return { apiVersion, kind, name, uid: stored?.metadata["uid"], controller: true };
  }

  workload(
    name: string,
    { kind = "Deployment", replicas = 1, pod = {}, metadata = {} } = {},
  ): Promise<Reference> {
    const selector = { matchLabels: { app: name } };
    const spec = { replicas, selector, template: template(name, pod) };
    return this.apply("apps/v1", kind, name, { spec }, metadata);
  }

  job(name: string, spec: object = {}, metadata: object = {}): Promise<Reference> {
    const pods = template(name, { restartPolicy: "Never" });
    return this.apply("batch/v1", "Job", name, { spec: { template: pods, ...spec } }, metadata);
  }

  pod(name: string, spec: object = {}, metadata: object = {}): Promise<Reference> {
    const pod = template(name, spec);
    return this.apply("v1", "Pod", name, pod, { ...pod.metadata, ...metadata });
  }

  service(name: string, app: string, more: object = {}): Promise<Reference> {
    const spec = { selector: { app }, ports: [{ port: 80 }], ...more };
    return this.apply("v1", "Service", name, { spec });
  }

  claim(name: string, more: object = {}): Promise<Reference> {
    const resources = { requests: { storage: "1Gi" } };
    const spec = { accessModes: ["ReadWriteOnce"], resources, ...more };
    return this.apply("v1", "PersistentVolumeClaim", name, { spec });
  }

  /** Waits for a pod of an application that hasn't ended, and sets its status. */
  async report(app: string, status: object): Promise<Pod> {
    const fieldSelector = "status.phase!=Failed,status.phase!=Succeeded";
    const select = { namespace: this.name, labelSelector: `app=${app}`, fieldSelector };
    let pod: Pod | undefined;
    await eventually(async () => {
      [pod] = (await this.kube.list<Pod>(TYPES.pods, select)).items;
      assert.ok(pod, `${this.name}/${app} has no pod`);
    }, WAIT);
    const place = { namespace: this.name, name: pod?.metadata.name ?? "", subresource: "status" };
    return await this.kube.patch<Pod>(TYPES.pods, place, { status });
  }

  async event(
    { metadata: { name, uid } }: Pod,
    reason: string,
    message: string,
    more = {},
  ): Promise<void> {
    const { name: namespace } = this;
    await this.kube.create(TYPES.events, { namespace }, {
      metadata: { generateName: "event-" },
      involvedObject: { kind: "Pod", namespace, name, uid },
      type: "Warning",
      reason,
      message,
      ...more,
    });
  }
}
