/** Workloads and pods for tests. */
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import type { ContainerStatus, Pod } from "$lib/kube/mod.ts";
import { type Workload, WorkloadSchema } from "$proto/cluster/cluster_pb.ts";

export const NOW_MS = Date.parse("2026-01-02T03:00:00Z");

export type WorkloadFields = Omit<MessageInitShape<typeof WorkloadSchema>, "$typeName">;

/** Returns the Deployment `shop/web` with two ready pods. */
export function testWorkload(more: WorkloadFields = {}): Workload {
  const web = { kind: "Deployment", namespace: "shop", name: "web", revision: "1" };
  return create(WorkloadSchema, { ...web, wanted: 2, ready: 2, ageSeconds: 86_400, ...more });
}

export function secondsAgo(seconds: number): string {
  return new Date(NOW_MS - seconds * 1_000).toISOString();
}

export interface PodFields {
  readonly metadata?: Partial<Pod["metadata"]>;
  readonly spec?: Pod["spec"];
  readonly status?: Pod["status"];
  readonly container?: Partial<ContainerStatus>;
  /** Since how many seconds it is ready or not. */
  readonly seconds?: number;
}

/** Returns a pod of `shop/web` that has been ready for an hour, unless its container is not. */
export function testPod(
  { metadata, spec, status, container, seconds = 3_600 }: PodFields = {},
): Pod {
  const state = { running: { startedAt: secondsAgo(3_600) } };
  const web = { name: "web", ready: true, containerID: "containerd://c1", state, ...container };
  const lastTransitionTime = secondsAgo(seconds);
  return {
    metadata: {
      name: "web-abc-1",
      namespace: "shop",
      uid: "u1",
      labels: { "pod-template-hash": "abc" },
      ownerReferences: [{ kind: "ReplicaSet", name: "web-abc" }],
      ...metadata,
    },
    spec: { nodeName: "w1", ...spec },
    status: {
      phase: "Running",
      conditions: [{ type: "Ready", status: web.ready ? "True" : "False", lastTransitionTime }],
      containerStatuses: [web],
      ...status,
    },
  };
}

/** Returns the status of a container that has exited this long ago, and was restarted. */
export function crashed(seconds: number, more = {}): Partial<ContainerStatus> {
  const terminated = { exitCode: 1, finishedAt: secondsAgo(seconds), ...more };
  return { restartCount: 1, lastState: { terminated } };
}
