import assert from "node:assert/strict";
import { systemClock } from "$lib/clock/mod.ts";
import { isProcessFrozen } from "./running.ts";

const { signal } = new AbortController();

Deno.test({
  name: "isProcessFrozen() tells a stopped or blocked process from one that wakes up or works",
  ignore: Deno.build.os !== "linux",
  async fn() {
    const scripts = {
      stopped: "kill -STOP $$",
      blocked: "exec sleep 60",
      waking: "while :; do sleep 0.2; done",
      working: "while :; do :; done",
    };
    const verdicts = await Promise.all(
      Object.entries(scripts).map(async ([name, script]) => {
        const child = new Deno.Command("sh", { args: ["-c", script] }).spawn();
        try {
          await systemClock.sleep(1_000);
          return [name, await isProcessFrozen(child.pid, signal)];
        } finally {
          child.kill("SIGKILL");
          await child.status;
        }
      }),
    );
    const expected = { stopped: true, blocked: true, waking: false, working: false };
    assert.deepEqual(Object.fromEntries(verdicts), expected);
  },
});
