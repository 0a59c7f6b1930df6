/** Waits for a reset, and finds out whether the node has really erased its data. */
import { fromBinary } from "@bufbuild/protobuf";
import { systemClock } from "$lib/clock/mod.ts";
import { ERASED_PHASE } from "$lib/resources/mod.ts";
import {
  type Event,
  MachineService,
  PhaseEventSchema,
  SequenceEventSchema,
} from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import {
  type BootState,
  followStop,
  readBootState,
  readMachineStatus,
  type Stop,
} from "./stop_wait.ts";
import { type WaitOptions, waitUntil } from "./upgrade_wait.ts";

/** The message for a node that has stopped responding without confirming the erase. */
export const ERASE_UNCONFIRMED = "the erase was started, but the node has not confirmed that it " +
  "finished, so its disk may still hold data and keys";

/** How far back to read events, to cover the time since the node has accepted the reset. */
const PAST_SECONDS = 10;
/** The pause before a broken event stream is opened again. */
const RECONNECT_MS = 250;

/**
 * Waits for the end of a reset that the node has accepted.
 *
 * @returns whether the node has confirmed the erase. It can't if it overwrites its whole disk
 * @throws {Error} like `followStop()`, or with the node's reason if the reset fails
 */
export async function followReset(
  end: Stop["end"],
  before: BootState,
  newClient: () => Client,
  options: WaitOptions,
): Promise<boolean> {
  const ended = new AbortController();
  const signal = AbortSignal.any([options.signal, ended.signal]);
  // A failed reset also ends with a reboot, which would look like success.
  const isErased = awaitErase(newClient, signal).then((outcome) => {
    if (outcome instanceof Error) ended.abort(outcome);
    if (outcome === "erased") options.say("the node has erased its data");
    return outcome === "erased";
  });
  try {
    const look = () => readBootState(newClient);
    await followStop({ action: "reset", end }, before, look, { ...options, signal });
  } finally {
    ended.abort();
  }
  return await isErased;
}

/** How long a boot may take to mount `/var` and load the etcd service. */
const BOOT_MS = 10 * 60_000;

/** Waits while a booting node has no etcd service. The caller's next call reports any error. */
export function awaitEtcdService(client: Client, say: WaitOptions["say"]): Promise<void> {
  const { signal } = client;
  const isTooEarly = async () => {
    const own = client.withSignal(signal);
    if ((await readMachineStatus(own))?.stage !== "booting") return false;
    const [answer] = await own.unary(MachineService.method.serviceList, {});
    return !answer?.message.services.some(({ id }) => id === "etcd");
  };
  const fault = async () =>
    await isTooEarly().catch(() => false) ? "the node is still booting" : undefined;
  return waitUntil("the node to boot", fault, { timeoutMs: BOOT_MS, signal, say });
}

type Outcome = "erased" | Error;

/** Reads the node's events until one says how the erase has ended, or `signal` is aborted. */
async function awaitErase(
  newClient: () => Client,
  signal: AbortSignal,
): Promise<Outcome | undefined> {
  const request = { tailSeconds: PAST_SECONDS };
  while (!signal.aborted) {
    try {
      const events = newClient().withSignal(signal)
        .stream(MachineService.method.events, request, { follow: true });
      for await (const { message } of events) {
        const outcome = outcomeOf(message);
        if (outcome) return outcome;
      }
    } catch {
      // The stream breaks when the node stops, but also when the endpoint changes.
    }
    await systemClock.sleep(RECONNECT_MS, signal);
  }
  return undefined;
}

function outcomeOf({ data }: Event): Outcome | undefined {
  if (data?.typeUrl.endsWith(PhaseEventSchema.typeName)) {
    const { phase } = fromBinary(PhaseEventSchema, data.value);
    return phase === ERASED_PHASE ? "erased" : undefined;
  }
  if (!data?.typeUrl.endsWith(SequenceEventSchema.typeName)) return undefined;
  const { sequence, error } = fromBinary(SequenceEventSchema, data.value);
  if (sequence !== "reset" || !error) return undefined;
  return new Error(`the reset failed, so the node may still hold data and keys: ${error.message}`);
}
