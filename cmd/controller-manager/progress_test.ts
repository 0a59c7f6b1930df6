import assert from "node:assert/strict";
import { type NodeRecord, poolSpec } from "$lib/pool/mod.ts";
import type { ReleaseSnapshot } from "$lib/upgrade/mod.ts";
import { type Answer, inProgress, type Observation, startRecord, step } from "./progress.ts";
import { BEFORE, randomNumbers } from "./testing.ts";

const START = Date.parse("2026-01-05T12:00:00Z");
const MINUTE = 60_000;
const SPEC = poolSpec({ timeout: "30m" });
const STARTED = startRecord({ name: "one", address: "10.0.0.1" }, {
  version: "v2.0.0",
  image: "r/i:v2.0.0",
  before: BEFORE,
  spec: SPEC,
  now: START,
});
const ACCEPTED: Answer = { kind: "accepted", message: "Upgrade accepted" };
const AFTER: ReleaseSnapshot = { ...BEFORE, version: "v2.0.0", slot: "B", bootId: "two" };
const FAULT = "v2.0.0 was tried and failed: it did not come up";
const UNREACHABLE: Observation = { fault: "no route to host" };

/**
 * Returns the record after these observations, `minutes` apart. The node must be healthy for 30 s.
 */
function after(observations: readonly Observation[], minutes = 1): NodeRecord {
  let now = START;
  return observations.reduce(
    (record, observation) =>
      step(record, observation, { now: now += minutes * MINUTE, settleMs: 30_000 }),
    STARTED,
  );
}

Deno.test("step() tracks a node across its reboot until it has been healthy for a while", () => {
  const phases: string[] = [];
  let record = STARTED;
  let now = START;
  for (
    const observation of [
      { answer: ACCEPTED },
      { snapshot: BEFORE },
      UNREACHABLE,
      { snapshot: { ...AFTER, state: "trial" as const } },
      { snapshot: AFTER, unhealthy: "not Ready" },
      { snapshot: AFTER },
      { snapshot: AFTER },
      UNREACHABLE,
    ]
  ) {
    record = step(record, observation, { now: now += MINUTE, settleMs: 30_000 });
    phases.push(`${record.phase}: ${record.message}`);
  }
  assert.deepEqual(phases, [
    "Upgrading: Upgrade accepted",
    "Upgrading: v1.0.0 in slot A is still running",
    "Upgrading: the node is not responding: no route to host",
    "Upgrading: v2.0.0 in slot B is on trial",
    "Settling: not Ready",
    "Settling: healthy; waiting for the node to settle",
    "Upgraded: running v2.0.0",
    "Upgraded: running v2.0.0",
  ]);
  assert.equal(record.finishedAt, "2026-01-05T12:07:00Z");
});

for (
  const [what, observations, reason, message] of [
    [
      "refuses the request",
      [{ answer: { kind: "refused", message: "no such image" } }],
      "Refused",
      /no such/,
    ],
    [
      ...["rolls back", [{ answer: ACCEPTED }, UNREACHABLE, {
        snapshot: { ...BEFORE, bootId: "three", state: "rolledBack", message: FAULT },
      }]],
      ...["RolledBack", /did not come up/],
    ],
    [
      ...["cannot install the release", [{ answer: ACCEPTED }, {
        snapshot: { ...BEFORE, bootId: "two", message: "the last upgrade failed: no space" },
      }]],
      ...["InstallFailed", /no space/],
    ],
    [
      ...["boots another release", [{ answer: ACCEPTED }, {
        snapshot: { ...AFTER, version: "v1.9.0" },
      }]],
      ...["WrongVersion", /running v1.9.0 instead of v2.0.0/],
    ],
    [
      ...["rolls back while it settles", [{ answer: ACCEPTED }, {
        snapshot: AFTER,
        unhealthy: "not Ready",
      }, { snapshot: { ...BEFORE, bootId: "three" } }]],
      ...["RolledBack", /rolled back to v1.0.0/],
    ],
  ] as [string, Observation[], string, RegExp][]
) {
  Deno.test(`step() fails a node that ${what}`, () => {
    const record = after(observations);
    assert.deepEqual([record.phase, record.reason], ["Failed", reason]);
    assert.match(record.message, message);
  });
}

for (
  const [what, observations, reason, message] of [
    ["does not respond", [{ answer: ACCEPTED }, UNREACHABLE], "Unreachable", /no route to host/],
    [
      "is still unhealthy",
      [{ answer: ACCEPTED }, { snapshot: AFTER, unhealthy: "x" }],
      "Unhealthy",
      /: x$/,
    ],
    [
      "has not started the upgrade",
      [{ answer: ACCEPTED }, { snapshot: BEFORE }],
      "TimedOut",
      /is still running$/,
    ],
    ["has not confirmed the request", [{}, {}], "TimedOut", /requesting upgrade/],
  ] as [string, Observation[], string, RegExp][]
) {
  Deno.test(`step() fails a node that ${what} at the deadline`, () => {
    assert.ok(inProgress(after(observations, 15)));
    const record = after(observations, 16);
    assert.deepEqual([record.phase, record.reason], ["Failed", reason]);
    assert.match(record.message, message);
  });
}

Deno.test("step() repeats the request after a broken connection and for a busy node", () => {
  const broken = { answer: { kind: "unclear", message: "connection reset" } } as const;
  const busy = { answer: { kind: "unclear", message: "the machine is busy" } } as const;
  const again = after([broken, {}, busy]);
  assert.deepEqual(
    [again.phase, again.requests, again.message],
    ["Requested", 3, "the machine is busy"],
  );
  assert.equal(after([broken, busy, { answer: ACCEPTED }]).phase, "Upgrading");
});

Deno.test("step() does not repeat the request after the node has rebooted", () => {
  assert.equal(after([{ snapshot: { ...AFTER, state: "trial" } }]).phase, "Upgrading");
  assert.equal(after([{ snapshot: BEFORE }]).phase, "Requested");
});

Deno.test("step() restarts the settling time when the clock was set back", () => {
  const settling = after([{ answer: ACCEPTED }, { snapshot: AFTER }]);
  const early = { ...settling, healthySince: "2030-01-05T12:00:00Z" };
  const options = { settleMs: 30_000 };
  const restarted = step(early, { snapshot: AFTER }, { ...options, now: START });
  assert.equal(restarted.healthySince, "2026-01-05T12:00:00Z");
  const { phase } = step(restarted, { snapshot: AFTER }, { ...options, now: START + MINUTE });
  assert.equal(phase, "Upgraded");
});

Deno.test("step() restarts the settling time when a node becomes unhealthy", () => {
  const record = after([{ answer: ACCEPTED }, { snapshot: AFTER }, UNREACHABLE, {
    snapshot: AFTER,
  }]);
  assert.equal(record.phase, "Settling");
  assert.equal(record.healthySince, "2026-01-05T12:04:00Z");
});

Deno.test("startRecord() requests nothing from a node that runs the release", () => {
  const record = startRecord({ name: "one", address: "" }, {
    version: BEFORE.version,
    image: "",
    before: BEFORE,
    spec: SPEC,
    now: START,
  });
  assert.deepEqual([record.phase, record.message], ["Upgraded", "already running v1.0.0"]);
});

Deno.test("step() finishes once for any observations, and only succeeds with the new release", () => {
  const observations: Observation[] = [
    ...[UNREACHABLE, {}, { answer: ACCEPTED }, { snapshot: BEFORE }, { snapshot: AFTER }],
    ...[{ snapshot: AFTER, unhealthy: "not Ready" }, {
      snapshot: { ...AFTER, state: "trial" as const },
    }],
    { snapshot: { ...BEFORE, bootId: "two", state: "rolledBack", message: FAULT } },
    { answer: { kind: "unclear", message: "reset" } },
    { answer: { kind: "refused", message: "busy" } },
  ];
  for (let seed = 0; seed < 500; seed++) {
    const random = randomNumbers(seed);
    let record = STARTED;
    let seen = false;
    let end = "";
    for (let minute = 1; minute < 40; minute++) {
      const observation = observations[Math.floor(random() * observations.length)] as Observation;
      seen ||= observation.snapshot?.version === "v2.0.0";
      record = step(record, observation, { now: START + minute * MINUTE, settleMs: 90_000 });
      if (end !== "") assert.equal(JSON.stringify(record), end, `seed ${seed}`);
      else if (!inProgress(record)) end = JSON.stringify(record);
    }
    assert.notEqual(end, "", `seed ${seed} has no end`);
    if (record.phase === "Upgraded") assert.ok(seen, `seed ${seed}`);
    else assert.ok(record.reason, `seed ${seed}`);
  }
});

Deno.test("step() fails an upgrade that the node has cancelled without a reboot", () => {
  const message = "the last upgrade, to v2.0.0, failed: canceled: cannot evict pod apps/a";
  const record = after([{ answer: ACCEPTED }, { snapshot: { ...BEFORE, message } }]);
  assert.deepEqual([record.phase, record.reason, record.message], ["Failed", "Refused", message]);
});
