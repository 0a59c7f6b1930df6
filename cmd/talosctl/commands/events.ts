import { flag } from "$lib/cli/mod.ts";
import { fromBinary } from "@bufbuild/protobuf";
import type { Any } from "@bufbuild/protobuf/wkt";
import {
  MachineService,
  PhaseEvent_Action,
  PhaseEventSchema,
  RestartEventSchema,
  SequenceEvent_Action,
  SequenceEventSchema,
  ServiceStateEvent_Action,
  ServiceStateEventSchema,
  TaskEvent_Action,
  TaskEventSchema,
} from "$proto/machine/machine_pb.ts";
import { type Session, tableCommand } from "../session.ts";

/** Widths of the columns ID, EVENT and SOURCE. */
const COLUMN_WIDTHS = [20, 39, 16];

export const eventsCommand = tableCommand({
  flags: {
    actorId: flag.string(
      "only show events caused by the request with this actor ID (from a Talos 1.x client)",
    ),
    tail: flag.int(
      "start with this many recent events, or -1 for all of them",
    ),
    duration: flag.duration(
      "include past events newer than this duration, such as 10m",
    ),
    since: flag.string("start after the event with this ID"),
  },
  async run({ actorId, tail, duration, since }, session: Session) {
    const client = await session.client();
    const widestNode = Math.max(15, ...client.nodes.map((node) => node.length));
    const row = session.out.liveTable(
      ["NODE", "ID", "EVENT", "SOURCE", "MESSAGE"],
      [widestNode, ...COLUMN_WIDTHS],
    );
    const request = {
      withActorId: actorId,
      tailEvents: tail,
      tailId: since,
      tailSeconds: Math.trunc(duration / 1_000),
    };
    const stream = client.stream(MachineService.method.events, request, { follow: true });
    for await (const { node, message } of stream) {
      if (!message.data) continue;
      const [source, text] = describe(message.data);
      row(node, message.id, message.data.typeUrl, source, text);
    }
  },
});

/** Returns source and message of an event. Both are empty for unknown types. */
export function describe({ typeUrl, value }: Any): readonly [source: string, message: string] {
  switch (typeUrl.slice(typeUrl.lastIndexOf("/") + 1)) {
    case "machine.SequenceEvent": {
      const { sequence, action, error } = fromBinary(SequenceEventSchema, value);
      return [sequence, error ? `error: ${error.message}` : SequenceEvent_Action[action] ?? ""];
    }
    case "machine.PhaseEvent": {
      const { phase, action } = fromBinary(PhaseEventSchema, value);
      return [phase, PhaseEvent_Action[action] ?? ""];
    }
    case "machine.TaskEvent": {
      const { task, action } = fromBinary(TaskEventSchema, value);
      return [task, TaskEvent_Action[action] ?? ""];
    }
    case "machine.ServiceStateEvent": {
      const { service, action, message } = fromBinary(ServiceStateEventSchema, value);
      return [service, `${ServiceStateEvent_Action[action]}: ${message}`];
    }
    case "machine.RestartEvent":
      return ["", `restart ${fromBinary(RestartEventSchema, value).cmd}`];
    default:
      return ["", ""];
  }
}
