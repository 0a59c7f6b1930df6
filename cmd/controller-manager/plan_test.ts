import assert from "node:assert/strict";
import { type NodeRecord, poolSpec, RETRY_ANNOTATION } from "$lib/pool/mod.ts";
import type { MemberFacts } from "./members.ts";
import { carriedRecords, isUpToDate, nextOpening, plan, type PlanInput } from "./plan.ts";
import { inProgress } from "./progress.ts";
import { facts, randomNumbers, testPool } from "./testing.ts";

const NOW = Date.parse("2026-01-05T12:00:00Z");
const TARGET = "v2.0.0";

function record(name: string, phase: NodeRecord["phase"], version = TARGET): NodeRecord {
  return {
    name,
    phase,
    version,
    address: "10.0.0.1",
    image: "",
    message: "as it is",
    startedAt: "",
    deadline: "",
    requests: 1,
    ...(phase === "Failed" ? { reason: "RolledBack" as const } : {}),
  };
}

function planInput(members: readonly MemberFacts[], more: Partial<PlanInput> = {}): PlanInput {
  return {
    spec: poolSpec({ version: TARGET }),
    target: TARGET,
    records: [],
    now: NOW,
    membership: { members, contested: [] },
    controlPlaneBusy: false,
    ...more,
  };
}

/** Returns the decision as `names | reason`. */
function decided(...args: Parameters<typeof planInput>): string {
  const { start, state } = plan(planInput(...args));
  return `${start.map(({ name }) => name).join(" ")} | ${state.reason}`;
}

const THREE = [facts("a"), facts("b"), facts("c")];
const spec = (more: object) => ({ spec: poolSpec({ version: TARGET, ...more }) });

for (
  const [what, want, members, more] of [
    ["begins with the first node", "a | Upgrading", THREE],
    [
      "starts as many nodes as the concurrency allows",
      "a b | Upgrading",
      THREE,
      spec({ concurrency: 2 }),
    ],
    ["waits for a running upgrade", " | Upgrading", THREE, { records: [record("a", "Upgrading")] }],
    ["continues with the next node", "b | Upgrading", THREE, {
      records: [record("a", "Upgraded")],
    }],
    ["stops at a failure", " | Stopped", THREE, { records: [record("a", "Failed")] }],
    [
      ...["stops at a failure although the concurrency allows more", " | Stopped", THREE],
      { records: [record("a", "Failed")], ...spec({ concurrency: 3 }) },
    ],
    [
      ...["upgrades a node whose record is for another release", "a | Upgrading", THREE],
      { records: [record("a", "Upgraded", "v1.5.0")] },
    ],
    ["reports UpToDate when all nodes run the release", " | UpToDate", [
      facts("a", { version: TARGET }),
    ]],
    ["reports Empty for a pool without nodes", " | Empty", []],
    ["waits until the channel is resolved", " | Unresolved", THREE, { target: undefined }],
    ["starts no node while the pool is paused", " | Paused", THREE, spec({ paused: true })],
    [
      ...["waits for the window", " | OutsideWindow", THREE],
      spec({ window: { start: "13:00", duration: "1h" } }),
    ],
    ["does not upgrade a node that does not run Talos", " | NotTalos", [
      facts("a", { version: "" }),
    ]],
    [
      ...["counts a NotReady node against the concurrency", " | NodesNotReady"],
      [facts("a"), facts("b", { ready: false })],
    ],
    [
      ...["does not upgrade a node that a user cordoned", " | NodesNotReady"],
      [facts("a", { schedulable: false })],
    ],
    [
      ...["starts one node when the concurrency is 2 and another is NotReady", "a | Upgrading"],
      ...[[facts("a"), facts("b", { ready: false }), facts("c")], spec({ concurrency: 2 })],
    ],
    [
      ...["ignores the Ready condition when the node health check is off", "b | Upgrading"],
      [facts("a", { version: TARGET }), facts("b", { ready: false })],
      spec({ healthChecks: { node: false } }),
    ],
    [
      ...["never upgrades two control plane nodes at once", "a c | Upgrading"],
      [facts("a", { controlPlane: true }), facts("b", { controlPlane: true }), facts("c")],
      spec({ concurrency: 3 }),
    ],
    [
      ...["waits for a control plane node of another pool", " | WaitingForControlPlane"],
      ...[[facts("a", { controlPlane: true })], { controlPlaneBusy: true }],
    ],
    [
      ...["waits while another pool selects its nodes too", " | Contested", THREE],
      { membership: { members: THREE, contested: ["a (b)"] } },
    ],
  ] as [string, string, MemberFacts[], Partial<PlanInput>?][]
) {
  Deno.test(`plan() ${what}`, () => assert.equal(decided(members, more), want));
}

Deno.test("plan() respects the concurrency, starts no node twice and none after a failure", () => {
  for (let seed = 0; seed < 3_000; seed++) {
    const random = randomNumbers(seed);
    const flip = (odds: number) => random() < odds;
    const members = Array.from(
      { length: Math.floor(random() * 8) },
      (_, at) =>
        facts(`node-${at}`, {
          version: flip(0.3) ? TARGET : "v1.0.0",
          ready: flip(0.9),
          schedulable: flip(0.9),
          controlPlane: flip(0.3),
        }),
    );
    const records = members.filter(() => flip(0.4)).map(({ name }) =>
      record(name, flip(0.1) ? "Failed" : flip(0.5) ? "Upgraded" : "Upgrading")
    );
    const concurrency = 1 + Math.floor(random() * 4);
    const controlPlaneBusy = flip(0.2) ||
      members.some(({ name, controlPlane }) =>
        controlPlane && records.some((one) => one.name === name && inProgress(one))
      );
    const { start, state } = plan(planInput(members, {
      records,
      controlPlaneBusy,
      ...spec({ concurrency }),
    }));
    const where = `seed ${seed}`;
    const running = records.filter(inProgress);
    const unready = members.filter(({ ready, schedulable, name }) =>
      !(ready && schedulable) && !running.some((one) => one.name === name)
    );
    if (start.length > 0) {
      assert.ok(start.length + running.length + unready.length <= concurrency, where);
      assert.ok(records.every(({ phase }) => phase !== "Failed"), where);
    }
    assert.equal(new Set(start.map(({ name }) => name)).size, start.length, where);
    assert.ok(
      start.filter(({ controlPlane }) => controlPlane).length <= (controlPlaneBusy ? 0 : 1),
    );
    for (const node of start) {
      assert.ok(node.ready && node.schedulable && node.version !== TARGET, where);
      assert.ok(!records.some(({ name }) => name === node.name), where);
    }
    // With nothing in progress and no problem, there must be a next node, or all are done.
    if (running.length === 0 && unready.length === 0 && state.reason !== "Stopped") {
      const done = members.every((node) =>
        isUpToDate(node, { spec: poolSpec({ version: TARGET }), target: TARGET, records })
      );
      assert.equal(start.length === 0, done || state.reason === "WaitingForControlPlane", where);
    }
  }
});

Deno.test("isUpToDate() accepts a newer release for a channel, but not for a fixed version", () => {
  const node = facts("a", { version: "v2.1.0" });
  const channel = poolSpec({ channel: "stable" });
  assert.equal(isUpToDate(node, { spec: channel, target: TARGET, records: [] }), true);
  const { spec } = planInput([]);
  assert.equal(isUpToDate(node, { spec, target: TARGET, records: [] }), false);
});

Deno.test("carriedRecords() keeps a failure until the spec or the annotation changes", () => {
  const nodes = [record("a", "Upgraded"), record("b", "Failed"), record("c", "Upgrading")];
  const kept = (generation: number, retry?: string, handled?: string) => {
    const annotations = retry === undefined ? {} : { [RETRY_ANNOTATION]: retry };
    const status = { nodes, observedGeneration: 1, ...(handled ? { retry: handled } : {}) };
    const metadata = { name: "a", generation, annotations };
    return carriedRecords(testPool({}, { metadata, status })).map(({ name }) => name).join("");
  };
  assert.equal(kept(1), "abc");
  assert.equal(kept(1, "first", "first"), "abc");
  assert.equal(kept(2), "c");
  assert.equal(kept(1, "first"), "c");
  assert.equal(kept(1, "second", "first"), "c");
  // Removing the annotation does not request a retry.
  assert.equal(kept(1, undefined, "first"), "abc");
});

/** 2026-01-05 was a Monday. */
const at = (time: string) => Date.parse(`2026-01-${time}:00Z`);

for (
  const [what, window, now, want] of [
    ["now without a window", undefined, "05T12:00", "05T12:00"],
    ["now inside the window", { start: "11:00", duration: "2h" }, "05T12:00", "05T12:00"],
    [
      "today's opening before the window",
      { start: "13:00", duration: "2h" },
      "05T12:00",
      "05T13:00",
    ],
    [
      "tomorrow's opening after the window",
      { start: "09:00", duration: "2h" },
      "05T12:00",
      "06T09:00",
    ],
    [
      "tomorrow's opening at the exact end of the window",
      { start: "10:00", duration: "2h" },
      "05T12:00",
      "06T10:00",
    ],
    [
      "now inside a window that spans midnight",
      { start: "22:00", duration: "4h" },
      "06T01:00",
      "06T01:00",
    ],
    [
      ...["now inside a window that began the day before", {
        days: ["Mon"],
        start: "22:00",
        duration: "4h",
      }],
      ...["06T01:00", "06T01:00"],
    ],
    [
      "the opening on the next listed day",
      { days: ["Sun"], start: "22:00", duration: "4h" },
      "05T12:00",
      "11T22:00",
    ],
    [
      ...["the same day of the next week", { days: ["Mon"], start: "09:00", duration: "1h" }],
      ...["05T12:00", "12T09:00"],
    ],
  ] as [string, Parameters<typeof nextOpening>[0], string, string][]
) {
  Deno.test(`nextOpening() returns ${what}`, () => {
    assert.equal(nextOpening(window, at(now)), at(want));
  });
}

Deno.test("nextOpening() returns undefined if the window never opens", () => {
  assert.equal(nextOpening({ start: "09:00", duration: "0s" }, at("05T12:00")), undefined);
});

Deno.test("nextOpening() returns a time at which the window is open", () => {
  const random = randomNumbers(1);
  for (let count = 0; count < 2_000; count++) {
    const window = {
      days: (["Mon", "Wed", "Sat"] as const).filter(() => random() < 0.5),
      start: `${String(Math.floor(random() * 24)).padStart(2, "0")}:30`,
      duration: `${1 + Math.floor(random() * 24)}h`,
    };
    const now = at("05T12:00") + Math.floor(random() * 30 * 24 * 3_600_000);
    const opens = nextOpening(window, now)!;
    assert.ok(opens >= now && opens - now <= 7 * 24 * 3_600_000, JSON.stringify(window));
    assert.equal(nextOpening(window, opens), opens, JSON.stringify(window));
  }
});
