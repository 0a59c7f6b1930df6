/** `machine.logging`: sends the logs of services and of the kernel to servers. */
import { systemClock } from "$lib/clock/mod.ts";
import { logEndpoint, type MachineConfig } from "$lib/config/mod.ts";
import { type Controller, type ControllerRuntime, shared, weak } from "$lib/cosi/mod.ts";
import { ACTIVE_CONFIG, ProblemResource, putProblems } from "$lib/resources/mod.ts";
import { type LogStore, MAX_LINE_BYTES } from "$lib/service/mod.ts";
import { hideSecrets, messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../config/store.ts";
import { bootTimeMs, type KmsgSource, readRecord } from "../process/kmsg.ts";
import { kernelMessage, serviceMessage } from "./messages.ts";
import { Sender, type SenderOptions } from "./sender.ts";

type Destination = NonNullable<
  NonNullable<MachineConfig["machine"]["logging"]>["destinations"]
>[number];

export interface LoggingDeps extends Pick<SenderOptions, "hiding"> {
  readonly logs: Pick<LogStore, "ids" | "tail" | "listen">;
  /** Undefined in a container. */
  readonly kmsg?: KmsgSource | undefined;
}

/** Lines of each log from before the first configuration that a server gets. */
const EARLY_LINES = 1_000;
/** Records of the kernel between two pauses, so that a flood cannot keep PID 1 busy. */
const KERNEL_BATCH = { records: 200, pauseMs: 50 } as const;

/** Keeps a sender for each destination, and reports those that fail. */
export function loggingController(deps: LoggingDeps): Controller {
  let isFirst = true;
  return {
    name: "runtime.LoggingController",
    inputs: [weak(MachineConfigResource, ACTIVE_CONFIG)],
    outputs: [shared(ProblemResource)],
    async run(rt) {
      const running = new Map<string, Running>();
      for await (const pass of rt.passes()) {
        const active = await pass.find(MachineConfigResource, ACTIVE_CONFIG);
        if (!active) continue;
        const destinations = active.config.machine.logging?.destinations ?? [];
        const wanted = new Map(destinations.map((one) => [JSON.stringify(one), one]));
        for (const [key, { stop }] of running) {
          if (!wanted.has(key) && running.delete(key)) stop.abort();
        }
        for (const [key, destination] of wanted) {
          const started = running.get(key) ?? start(destination, { ...deps, rt, isFirst });
          if (started) running.set(key, started);
        }
        isFirst = false;
        for (const { sender: { fault }, subject } of running.values()) {
          if (fault === undefined) continue;
          const detail = `Cannot send logs to ${subject}: ${fault}`;
          await putProblems(pass, [{ code: "logging.unreachable", subject, detail }]);
        }
      }
    },
  };
}

interface Running {
  readonly subject: string;
  readonly sender: Sender;
  readonly stop: AbortController;
}

function start(
  { endpoint: url, extraTags: tags = {}, kernel }: Destination,
  { logs, kmsg, hiding, rt, isFirst }: LoggingDeps & { rt: ControllerRuntime; isFirst: boolean },
): Running | undefined {
  const endpoint = logEndpoint(url);
  if (!endpoint || (kernel && !kmsg)) return undefined;
  const stop = new AbortController();
  const signal = AbortSignal.any([rt.signal, stop.signal]);
  const sender = new Sender({ endpoint, tags, hiding, onFault: () => rt.wake() });
  void sender.run(signal);
  if (kernel && kmsg) {
    followKernel(kmsg, sender, signal)
      .catch((error) => rt.log(`Cannot read the kernel log: ${messageOf(error)}`));
  } else {
    const add = (id: string, lines: string) => {
      const atMs = Date.now();
      const message = (text: string) => serviceMessage(id, text, atMs);
      for (const line of lines.split("\n")) {
        if (line !== "") sender.add({ text: line.slice(0, MAX_LINE_BYTES), message });
      }
    };
    // Logs keep no times, so a server that is added later gets only new lines.
    for (const id of isFirst ? logs.ids() : []) {
      add(id, new TextDecoder().decode(logs.tail(id, EARLY_LINES)));
    }
    logs.listen(add, signal);
  }
  return { subject: hideSecrets(url), sender, stop };
}

async function followKernel(kmsg: KmsgSource, sender: Sender, signal: AbortSignal): Promise<void> {
  const reader = await kmsg.open();
  try {
    while (!signal.aborted) {
      // timed can move the clock, and with it the time of the boot.
      const bootMs = bootTimeMs(await Deno.readTextFile("/proc/uptime"));
      for (let count = 0; count < KERNEL_BATCH.records; count++) {
        const record = await readRecord(reader);
        if (record === undefined) {
          await reader.ready(signal);
          break;
        }
        // The server sees a gap in the sequence numbers.
        if (record === "lost") continue;
        const message = (text: string) => kernelMessage({ ...record, message: text }, bootMs);
        sender.add({ text: record.message, message });
      }
      await systemClock.sleep(KERNEL_BATCH.pauseMs, signal);
    }
  } finally {
    await reader.close();
  }
}
