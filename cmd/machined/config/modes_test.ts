import assert from "node:assert/strict";
import { applyPatch } from "$lib/config/mod.ts";
import { combine, type ConfigTexts, type Refusal, textOfNextBoot } from "./modes.ts";

const NODE = "version: v1alpha1\nmachine:\n  type: join\ncluster:\n  clusterName: test\n";

/** `boot` is a reboot, an upgrade or a power failure. */
const STEPS = ["immediate", "onReboot", "try", "confirm", "expire", "boot"] as const;
type Step = typeof STEPS[number] | "reboot";

/** Patches the configuration like talosctl: adds `key` to the text that the change will replace. */
function applyStep(now: ConfigTexts, kind: Step, key: string): ConfigTexts | Refusal {
  if (kind === "boot") return { running: textOfNextBoot(now) };
  if (kind === "confirm" || kind === "expire") return combine(now, { kind });
  const isLater = kind === "onReboot" || kind === "reboot";
  const before = isLater ? now.onReboot ?? now.running : now.running;
  const text = applyPatch(before, [{ op: "add", path: `/cluster/${key}`, value: true }]);
  const after = combine(now, { kind, text });
  return kind !== "reboot" || "refusal" in after ? after : { running: textOfNextBoot(after) };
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
];
for (const { steps, running, nextBoot, refused = "" } of CASES) {
  Deno.test(`combine() after ${steps}: "${running}" runs, "${nextBoot}" is for the next boot`, () => {
    let now: ConfigTexts = { running: NODE };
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

Deno.test("combine() keeps accepted changes and drops unconfirmed ones, for any three steps", () => {
  const explore = (now: ConfigTexts, before: Expected, done: readonly Step[]): void => {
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
  explore({ running: NODE }, { running: "", nextBoot: "", trial: "" }, []);
});

Deno.test("combine() refuses to confirm a trial that was rolled back, with the cause", () => {
  assert.deepEqual(combine({ running: NODE, rolledBack: "why" }, { kind: "confirm" }), {
    refusal:
      "Cannot confirm the configuration: none is being tried; the last one was rolled back: why",
  });
});

Deno.test("combine() keeps the newer of two changes of the same setting", () => {
  const named = (name: string) => NODE.replace("test", name);
  const now = { running: NODE, onReboot: named("later") };
  assert.deepEqual(combine(now, { kind: "immediate", text: named("now") }), {
    running: named("now"),
    onReboot: undefined,
  });
});

Deno.test("combine() discards the configuration for the next boot when the running one is saved", () => {
  const now = { running: NODE, onReboot: `${NODE}# next\n` };
  const after = combine(now, { kind: "onReboot", text: NODE });
  assert.deepEqual(after, { running: NODE, onReboot: undefined });
});
