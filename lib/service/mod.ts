/**
 * The services of a node: their lifecycle, health checks, dependencies, processes, logs and
 * events.
 *
 * ```ts
 * import { inProcess, ServiceManager } from "$lib/service/mod.ts";
 *
 * const manager = new ServiceManager();
 * manager.load({
 *   id: "clock",
 *   run: inProcess((signal) =>
 *     new Promise((done) => signal.addEventListener("abort", () => done()))
 *   ),
 * });
 * manager.start();
 * await manager.waitUp(["clock"], { timeoutMs: 1_000 });
 * await manager.stop();
 * ```
 *
 * @module
 */
export {
  EVENT_TYPE_PREFIX,
  type EventPosition,
  EventRing,
  type EventSchema,
  isXid,
  OverrunError,
  type RingEvent,
  XidSource,
} from "./events.ts";
export {
  HEALTH_DEFAULTS,
  inProcess,
  type RunReport,
  type Service,
  SERVICE_STATES,
  type ServiceHealthCheck,
  type ServiceState,
  SkipService,
} from "./service.ts";
export type { ProcessActivity, ProcessControl } from "./hang.ts";
export { Latest, Wake } from "./latest.ts";
export { OutputBatches } from "./output_batches.ts";
export {
  LOG_BUFFER_SIZES,
  LogBuffer,
  type LogBufferSizes,
  LogStore,
  type LogStoreOptions,
  MAX_LINE_BYTES,
  textLines,
} from "./logs.ts";
export { ServiceManager, type ServiceManagerOptions } from "./manager.ts";
export {
  describeEnd,
  lastOutput,
  lastReason,
  type LaunchedProcess,
  type ProcessLauncher,
  processRunner,
  type ProcessRunnerOptions,
  type ProcessStatus,
} from "./process_runner.ts";
export {
  MAX_STATE_EVENTS,
  type ServiceHealth,
  type ServiceStatus,
  stateAction,
  type StateEvent,
} from "./record.ts";
