import assert from "node:assert/strict";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { TYPES } from "$lib/kube/mod.ts";
import { renewPodTokens, type TokenDeps } from "./tokens.ts";

/** Renews the tokens of a node whose pods keep these, by the keys that have signed them. */
async function renew(podTokens: Readonly<Record<string, string>>): Promise<string[]> {
  const pods = [{ metadata: { namespace: "shop", name: "web", uid: "u1" } }];
  const list = (type: unknown) =>
    Promise.resolve({ metadata: {}, items: type === TYPES.pods ? pods : [] });
  const deps = {
    configs: () => Promise.resolve([{ node: "w1" }]),
    status: () => Promise.resolve({ podTokens }),
    restartKubelet: () => Promise.resolve(),
    withKube: (work: (kube: object) => unknown) => work({ list }),
  } as unknown as TokenDeps;
  let nowMs = 0;
  const sleep = async () => void (nowMs += 30_000);
  const clock: Clock = { ...systemClock, monotonic: () => nowMs, sleep };
  const lines: string[] = [];
  const say = (line: string) => void lines.push(line);
  const { signal } = new AbortController();
  await renewPodTokens(deps, ["old"], { clock, say, signal, timeoutMs: 600_000, reloadMs: 0 });
  return lines;
}

Deno.test("renewPodTokens() names a pod that keeps its old token, and continues", async () => {
  assert.match(
    (await renew({ old: "u1", new: "u2" })).join("\n"),
    /warning: pod shop\/web still has/,
  );
});

Deno.test("renewPodTokens() fails if the kubelet renews no token at all", async () => {
  await assert.rejects(renew({ old: "u1" }), /Timed out .* the pods on w1 to get new tokens/);
});
