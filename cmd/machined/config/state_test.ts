import assert from "node:assert/strict";
import { applyPatch } from "$lib/config/mod.ts";
import {
  advance,
  type ApplyEvent,
  type ConfigEvent,
  type ConfigState,
  HISTORY_LENGTH,
  type Refusal,
  textOfNextBoot,
} from "./state.ts";

const NODE = "version: v1alpha1\nmachine:\n  type: join\ncluster:\n  clusterName: test\n";

const START: ConfigState = {
  running: NODE,
  changes: [{ number: 1, mode: "boot", fields: [], state: "kept", detail: "" }],
};
const TERMS = { baseline: { services: [] } };

/** `immediate` skips the trial, and `judged` has one. After `boot`, the trial passes. */
const STEPS = ["immediate", "onReboot", "try", "confirm", "expire", "boot"] as const;
type Step = typeof STEPS[number] | "reboot" | "judged" | "lasting" | "pass" | "fail";

function applying(kind: ApplyEvent["kind"], text: string, terms?: ApplyEvent["terms"]): ApplyEvent {
  return { kind, text, terms, fields: [] };
}

function accepted(now: ConfigState, event: ConfigEvent): ConfigState {
  const next = advance(now, event);
  assert.ok(!("refusal" in next), JSON.stringify(next));
  return next;
}

/** Patches the configuration like talosctl: adds `key` to the text that the change will replace. */
function applyStep(now: ConfigState, kind: Step, key: string): ConfigState | Refusal {
  if (kind === "boot") return { ...START, running: textOfNextBoot(now) };
  if (kind === "confirm" || kind === "pass") return advance(now, { kind });
  if (kind === "expire" || kind === "fail") return advance(now, { kind: "fail", cause: "why" });
  const isLater = kind === "onReboot" || kind === "reboot";
  const before = isLater ? now.onReboot ?? now.running : now.running;
  const text = applyPatch(before, [{ op: "add", path: `/cluster/${key}`, value: true }]);
  if (kind === "try") return advance(now, applying(kind, text, { ...TERMS, confirmMs: 1 }));
  if (kind === "judged" || kind === "lasting") {
    return advance(now, applying("immediate", text, { ...TERMS, isLasting: kind === "lasting" }));
  }
  const after = advance(now, applying(kind, text));
  return kind !== "reboot" || "refusal" in after ? after : applyStep(after, "boot", key);
}

/** Returns the keys that were added to a configuration, in alphabetical order. */
function keysOf(text: string): string {
  return sorted([...text.matchAll(/^ +([a-z]): true$/gm)].map(([, key]) => key).join(""));
}

function sorted(keys: string): string {
  return [...new Set(keys)].sort().join("");
}

/** Step 1 adds the key `a`, step 2 the key `b`, and so on. */
const CASES: readonly {
  readonly steps: string;
  readonly running: string;
  readonly nextBoot: string;
  /** The keys of the refused steps. */
  readonly refused?: string;
  /** The states of the changes. */
  readonly states?: string;
}[] = [
  { steps: "onReboot onReboot", running: "", nextBoot: "ab" },
  { steps: "onReboot reboot", running: "ab", nextBoot: "ab" },
  { steps: "onReboot immediate", running: "b", nextBoot: "ab" },
  { steps: "onReboot immediate onReboot boot", running: "abc", nextBoot: "abc" },
  { steps: "onReboot try", running: "b", nextBoot: "a" },
  { steps: "onReboot try confirm", running: "b", nextBoot: "ab" },
  { steps: "onReboot try expire", running: "", nextBoot: "a" },
  { steps: "onReboot try boot", running: "a", nextBoot: "a" },
  { steps: "try onReboot confirm", running: "a", nextBoot: "a", refused: "b" },
  { steps: "try immediate expire", running: "", nextBoot: "", refused: "b" },
  { steps: "try reboot", running: "a", nextBoot: "", refused: "b" },
  { steps: "try try confirm", running: "ab", nextBoot: "ab" },
  { steps: "try try expire", running: "", nextBoot: "" },
  { steps: "try boot confirm", running: "", nextBoot: "", refused: "c" },
  { steps: "judged", running: "a", nextBoot: "a", states: "trial" },
  { steps: "judged pass", running: "a", nextBoot: "a", states: "kept" },
  { steps: "judged confirm", running: "a", nextBoot: "a", states: "kept" },
  { steps: "judged fail", running: "", nextBoot: "", states: "rolledBack" },
  { steps: "judged judged pass", running: "ab", nextBoot: "ab", states: "replaced kept" },
  { steps: "judged judged fail", running: "", nextBoot: "", states: "rolledBack rolledBack" },
  { steps: "judged pass judged fail", running: "a", nextBoot: "a", states: "kept rolledBack" },
  { steps: "judged immediate fail", running: "ab", nextBoot: "ab", states: "replaced kept" },
  { steps: "judged try", running: "a", nextBoot: "a", refused: "b" },
  { steps: "judged onReboot fail", running: "", nextBoot: "b", states: "rolledBack staged" },
  { steps: "onReboot judged", running: "b", nextBoot: "ab", states: "staged trial" },
  { steps: "onReboot judged fail", running: "", nextBoot: "a", states: "staged rolledBack" },
  { steps: "lasting fail", running: "a", nextBoot: "a", states: "failed" },
  { steps: "lasting judged fail", running: "a", nextBoot: "a", states: "kept rolledBack" },
];
for (const { steps, running, nextBoot, refused = "", states } of CASES) {
  Deno.test(`advance() after ${steps}: "${running}" runs, "${nextBoot}" is for the next boot`, () => {
    let now: ConfigState = START;
    let refusals = "";
    for (const [i, kind] of steps.split(" ").entries()) {
      const key = "abcd"[i] ?? "";
      const after = applyStep(now, kind as Step, key);
      if ("refusal" in after) refusals += key;
      else now = after;
    }
    assert.deepEqual(
      [keysOf(now.running), keysOf(textOfNextBoot(now)), refusals],
      [running, nextBoot, refused],
    );
    if (states) assert.equal(now.changes.slice(1).map(({ state }) => state).join(" "), states);
  });
}

/** The keys that a user expects. */
interface Expected {
  readonly running: string;
  readonly nextBoot: string;
  /** Added on trial, and not confirmed. */
  readonly trial: string;
}

/** Returns what a user expects after an accepted step. */
function expected({ running, nextBoot, trial }: Expected, kind: Step, key: string): Expected {
  switch (kind) {
    case "immediate":
      return { running: running + key, nextBoot: nextBoot + key, trial };
    case "onReboot":
      return { running, nextBoot: nextBoot + key, trial };
    case "try":
      return { running: running + key, nextBoot, trial: trial + key };
    case "confirm":
      return { running, nextBoot: nextBoot + trial, trial: "" };
    case "expire": {
      const kept = [...running].filter((one) => !trial.includes(one));
      return { running: kept.join(""), nextBoot, trial: "" };
    }
    default:
      return { running: nextBoot, nextBoot, trial: "" };
  }
}

Deno.test("advance() keeps accepted changes and drops unconfirmed ones, for any three steps", () => {
  const explore = (now: ConfigState, before: Expected, done: readonly Step[]): void => {
    if (done.length === 3) return;
    for (const kind of STEPS) {
      const steps = [...done, kind];
      const key = "abcd"[done.length] ?? "";
      const after = applyStep(now, kind, key);
      if ("refusal" in after) {
        const isDuringTrial = before.trial !== "";
        assert.equal(isDuringTrial, kind !== "confirm", `${steps.join(" ")}: ${after.refusal}`);
        continue;
      }
      const want = expected(before, kind, key);
      assert.deepEqual(
        [keysOf(after.running), keysOf(textOfNextBoot(after))],
        [sorted(want.running), sorted(want.nextBoot)],
        steps.join(" "),
      );
      explore(after, want, steps);
    }
  };
  explore(START, { running: "", nextBoot: "", trial: "" }, []);
});

Deno.test("advance() refuses to confirm a trial that was rolled back, with the cause", () => {
  assert.deepEqual(advance({ ...START, rolledBack: "why" }, { kind: "confirm" }), {
    refusal:
      "Cannot confirm the configuration: no configuration is on trial; the last change was " +
      "rolled back: why",
  });
});

Deno.test("advance() keeps the newer of two changes of the same setting", () => {
  const named = (name: string) => NODE.replace("test", name);
  const now = { ...START, onReboot: named("later") };
  const { running, onReboot } = accepted(now, applying("immediate", named("now")));
  assert.deepEqual([running, onReboot], [named("now"), undefined]);
});

Deno.test("advance() discards the configuration for the next boot when the running one is saved", () => {
  const now = { ...START, onReboot: `${NODE}# next\n` };
  assert.equal(accepted(now, applying("onReboot", NODE)).onReboot, undefined);
});

Deno.test("advance() records no change when a client sends the running text again", () => {
  assert.deepEqual(accepted(START, applying("immediate", NODE)).changes, START.changes);
});

Deno.test("advance() remembers ten changes, among them the last one that was kept", () => {
  let now = START;
  for (let i = 0; i < 2 * HISTORY_LENGTH; i++) {
    now = accepted(now, applying("immediate", `${NODE}# ${i}\n`, TERMS));
    now = accepted(now, { kind: "fail", cause: "why" });
  }
  assert.equal(now.changes.map(({ number }) => number).join(), "1,13,14,15,16,17,18,19,20,21");
});

Deno.test("advance() keeps the sender of a staged change when it renews the baseline", () => {
  const connections = [
    { who: "a", service: "b", sources: ["10.0.0.1"], protocol: "tcp", port: 50000 } as const,
  ];
  const terms = { baseline: { services: ["etcd"], connections } };
  const staged = accepted(START, applying("onReboot", `${NODE}debug: true\n`, terms));
  const stopped = accepted(staged, { kind: "stop", baseline: { services: [], connections: [] } });
  assert.deepEqual(stopped.onRebootTerms?.baseline, { services: [], connections });
});
