/** Runs the health checks of a cluster on the client instead of on a node. */
import {
  bootFinished,
  checkHealth,
  findMembers,
  type MachineReader,
  readUntilIdle,
  type SequenceMark,
  sequenceMarks,
  serviceState,
} from "$lib/health/mod.ts";
import type { Members } from "$lib/kube/mod.ts";
import { type Event, MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import { ask } from "../nodes/reports.ts";
import { KubeAccess } from "./access.ts";

export interface ClientHealth {
  readonly client: Client;
  /** Returns a client for one member. */
  readonly of: (member: string) => Client;
  /** If empty, the nodes are read from Kubernetes. */
  readonly members: Members;
  readonly k8sEndpoint: string;
  readonly timeoutMs: number;
}

/**
 * Checks the cluster from the client and yields lines of progress. @throws {Error} if it is
 * unhealthy
 */
export async function* clientHealth(health: ClientHealth): AsyncGenerator<string> {
  const { client, of, k8sEndpoint, timeoutMs } = health;
  const started = performance.now();
  using kube = new KubeAccess(client, k8sEndpoint);
  const options = () => ({
    timeoutMs: Math.max(0, timeoutMs - (performance.now() - started)),
    signal: client.signal,
  });
  const services = () => remoteMachineReader(() => client).services("");
  const named = health.members.controlPlane.length + health.members.workers.length > 0;
  const members = named
    ? health.members
    : yield* findMembers({ kube: kube.reader, services }, options());
  const addons = async () => {
    const [controlPlane] = members.controlPlane;
    const { answer, error } = await ask(controlPlane ? of(controlPlane) : client, "");
    if (!answer) throw new Error(error);
    return answer.state?.addons ?? [];
  };
  const machine = remoteMachineReader(of);
  yield* checkHealth({ members, machine, kube: kube.reader, addons }, options());
}

/** Timeout for one request. */
const ANSWER_MS = 10_000;

/** Reads the state of nodes for health checks. `of` returns a client for one node. */
function remoteMachineReader(of: (node: string) => Client): MachineReader {
  const { version, serviceList } = MachineService.method;
  return {
    async ready(node) {
      await of(node).unary(version, {}, { timeoutMs: ANSWER_MS });
    },
    async services(node) {
      const answers = await of(node).unary(serviceList, {}, { timeoutMs: ANSWER_MS });
      return answers.flatMap(({ message }) => message.services.map(serviceState));
    },
    async booted(node) {
      const marks: SequenceMark[] = [];
      let count = 0;
      for await (const event of pastEvents(of(node))) {
        marks.push(...sequenceMarks(event));
        count++;
      }
      if (count === 0) throw new Error(`Cannot read events from ${node}: the node returned none`);
      return bootFinished(marks);
    },
  };
}

/** Yields the recorded events of a node. */
async function* pastEvents(client: Client): AsyncGenerator<Event> {
  let eventClient = client;
  const { events } = MachineService.method;
  const open = (signal: AbortSignal) => {
    eventClient = client.withSignal(signal);
    return eventClient.stream(events, { tailEvents: -1 }, { follow: true });
  };
  for await (const { message } of readUntilIdle(open)) yield message;
  if (eventClient.failures.length > 0) throw new NodesError(eventClient.failures);
}
