import assert from "node:assert/strict";
import { Workload_History as History } from "$proto/cluster/cluster_pb.ts";
import { podPast, workloadHistory, type WorkloadTimes } from "./history.ts";
import { NOW_MS, secondsAgo, testPod } from "./testing.ts";

const DAY = 86_400;
const at = (seconds: number) => NOW_MS - seconds * 1_000;

/** Returns a pod of this age that has not been ready for `unready` seconds. */
function pod(age: number, unready: number, container = {}) {
  return testPod({
    metadata: { creationTimestamp: secondsAgo(age) },
    status: { startTime: secondsAgo(age) },
    container: { ready: false, ...container },
    seconds: unready,
  });
}

/** Returns a container whose last run has taken `run` seconds, and has ended ten seconds ago. */
function exiting(restartCount: number, run: number) {
  const terminated = { exitCode: 1, startedAt: secondsAgo(10 + run), finishedAt: secondsAgo(10) };
  return { restartCount, state: { waiting: {} }, lastState: { terminated } };
}

function times(age: number, more: Partial<WorkloadTimes> = {}): WorkloadTimes {
  const never = { completedMs: undefined, unavailableMs: undefined };
  return { createdMs: at(age), editedMs: at(age), ...never, ...more };
}

for (
  const [title, workload, failing, expected, isUpdating = false] of [
    ["a pod that was never ready", times(DAY), pod(DAY, DAY), History.NEVER_WORKED],
    ["a pod that was ready", times(60), pod(60, 20), History.UNCHANGED],
    ["an old pod that fails during an update", times(DAY), pod(DAY, 20), History.UNCHANGED, true],
    ["the new pod of an update", times(DAY), pod(900, 900), History.CHANGED, true],
    [
      "a pod that has followed an edit",
      times(DAY, { editedMs: at(930) }),
      pod(900, 900),
      History.CHANGED,
    ],
    ["a pod that has replaced a deleted one", times(DAY), pod(30, 30), History.UNCHANGED],
    [
      "a pod from after a complete rollout",
      times(40, { completedMs: at(35) }),
      pod(30, 30),
      History.UNCHANGED,
    ],
    [
      "a container that has been ready for a moment at each start",
      times(700, { completedMs: at(695) }),
      pod(700, 10, exiting(6, 2)),
      History.NEVER_WORKED,
    ],
    [
      "a container that has begun to exit after a day",
      times(DAY),
      pod(DAY, 10, exiting(6, 2)),
      History.UNCHANGED,
    ],
    [
      "a container that has exited after its first hour",
      times(3_610),
      pod(3_610, 10, exiting(0, 3_600)),
      History.UNCHANGED,
    ],
    [
      "a new pod of a Deployment that was never available",
      times(DAY, { unavailableMs: at(DAY) }),
      pod(30, 30),
      History.NEVER_WORKED,
      true,
    ],
  ] as const
) {
  Deno.test(`workloadHistory() gives ${History[expected]} for ${title}`, () => {
    assert.equal(
      History[workloadHistory(workload, [podPast(failing)], isUpdating)],
      History[expected],
    );
  });
}

Deno.test("podPast() dates a crash loop by the kubelet's first back-off", () => {
  // The pod worked for 150 s. The estimate alone cannot tell it from one that never worked.
  const looping = pod(240, 10, exiting(4, 1));
  assert.deepEqual(podPast(looping, at(89)), { failingMs: at(90), hasWorked: true });
  assert.deepEqual(podPast(looping), { failingMs: at(240), hasWorked: false });
});
