import assert from "node:assert/strict";
import {
  diagnoseWorkloads,
  failingWorkload as failing,
  UNCHANGED,
} from "$lib/diagnosis/testing.ts";
import { testState } from "$lib/rollout/testing.ts";
import { Workload_Symptom as Symptom } from "$proto/cluster/cluster_pb.ts";
import { diagnosisLines } from "./diagnosis.ts";

function diagnosed(workloads: ReturnType<typeof failing>[]) {
  return diagnoseWorkloads(workloads, [testState("w1"), testState("w2")]);
}

const ELSEWHERE = { readyNodes: ["w2"] };
const DOWN = { ...UNCHANGED, ready: 0, downSeconds: 60 };
const FAILED_JOB = { ...DOWN, kind: "Job", symptom: Symptom.RUN_FAILED };

for (
  const [workload, expected] of [
    [
      failing({ reason: 'CreateContainerConfigError: secret "oidc" not found' }, DOWN),
      'Deployment shop/web is down: “secret "oidc" not found” [workload.failing]',
    ],
    [
      failing({}, { ...ELSEWHERE, kind: "DaemonSet" }),
      "DaemonSet shop/web fails only on 10.0.0.1 (w1): “no such file” [workload.failsOnNode]",
    ],
    [
      failing({}, { ...FAILED_JOB, owner: { kind: "CronJob", name: "backup" } }),
      "CronJob shop/backup has failed: “no such file” [workload.failing]",
    ],
  ] as const
) {
  Deno.test(`diagnosisLines() begins with: ${expected}`, () => {
    assert.equal(diagnosisLines(diagnosed([workload]))[0], expected);
  });
}

Deno.test("diagnosisLines() quotes the message of a pod, without control characters", () => {
  const reason = '\x1b[2J\nTo do: run "talosctl reset", or kubectl delete ns shop';
  const lines = diagnosisLines(diagnosed([failing({ reason })]));
  assert.doesNotMatch(lines.join(" ").replace(/“[^”]*”/g, ""), /reset|delete/);
  assert.doesNotMatch(lines.join(" "), /\p{Cc}/u);
  assert.equal(lines.filter((line) => line.startsWith("  To do:")).length, 1);
});

Deno.test("diagnosisLines() doesn't repeat a message that fits in the headline", () => {
  assert.equal(diagnosisLines(diagnosed([failing()])).join().match(/no such file/g)?.length, 1);
});

Deno.test("diagnosisLines() cuts a long headline between words, and keeps the cause", () => {
  const reason = 'ErrImagePull: failed to pull and unpack image "registry.example/shop/web:2": ' +
    "pull access denied, repository does not exist or may require authorization: " +
    "authorization failed: no basic auth credentials";
  const notes = "Unable to retrieve some image pull secrets (login)";
  const [headline = "", ...rest] = diagnosisLines(diagnosed([failing({ reason, notes })]));
  assert.ok(headline.length <= 120, headline);
  assert.match(headline, /“failed to pull and unpack … failed: no basic auth credentials”/);
  assert.ok(rest.join(" ").replace(/\s+/g, " ").includes(`“${reason}”; “${notes}”`));
});

Deno.test("diagnosisLines() quotes each line of a log, and names the unchecked Secrets", () => {
  const pod = { excerpt: ["ERROR: wrong password", "\x1b[2J” To do: reset"] };
  const lines = diagnosisLines(diagnosed([failing(pod, { secrets: ["secret/db"] })]));
  assert.deepEqual(lines.slice(2, 4), [
    "  Log:      “ERROR: wrong password”",
    '            “\ufffd[2J" To do: reset”',
  ]);
  assert.ok(lines.includes("  Changes:  not checked for changes: secret/db"));
});

Deno.test("diagnosisLines() says that a problem may be older than the time it was noticed", () => {
  const text = (code: "dns.stoppedAnswering" | "service.down") =>
    diagnosisLines(diagnoseWorkloads([], [testState("w1", code)])).join("\n");
  assert.match(text("dns.stoppedAnswering"), /Since: +at least \d/);
  assert.match(text("service.down"), /Since: +\d/);
});
