import type { Problem } from "$lib/problems/mod.ts";
import type { Search } from "./damage.ts";

export function searchAt(nowMs: number, ...problems: Problem[]): Search {
  return { problems, nowMs, signal: new AbortController().signal, repeatSoon() {} };
}
