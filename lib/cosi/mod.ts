/**
 * Resources, the state that stores them, and the controllers that reconcile them.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { find, type Kind, MemoryState } from "$lib/cosi/mod.ts";
 *
 * const Note: Kind<{ text: string }> = { namespace: "docs", type: "Notes.docs.example.org" };
 * const state = new MemoryState();
 * await state.create(Note, "a", { text: "hello" });
 * assert((await find(state, Note, "a"))?.text === "hello");
 * ```
 *
 * @module
 */
export type { PaceLimits } from "./pace.ts";
export { type Clock, systemClock } from "$lib/clock/mod.ts";
export {
  type Controller,
  type ControllerRuntime,
  type DependencyEdge,
  exclusive,
  type Input,
  type Output,
  type Pass,
  shared,
  strong,
  weak,
} from "./controller.ts";
export { ControllerEngine, type EngineOptions } from "./engine.ts";
export {
  find,
  frozenCopy,
  get,
  inNamespace,
  isStateError,
  isTombstone,
  type Kind,
  kindKey,
  type Metadata,
  oncePerSpec,
  type Phase,
  put,
  type Resource,
  type ResourceEvent,
  sameKind,
  sameValue,
  type State,
  StateError,
  type StateFault,
  type StateReader,
  tombstone,
  until,
  type WatchOptions,
  type WriteOptions,
} from "./resource.ts";
export { MemoryState } from "./memory_state.ts";
