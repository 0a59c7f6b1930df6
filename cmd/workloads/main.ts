/**
 * Reads the workloads, pods and events of users, and evaluates `waitFor`. It is a separate process
 * without privileges, so that no tenant decides how long PID 1 computes or how much memory it has.
 */
import { Buffer } from "node:buffer";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { linesOf } from "$lib/http/mod.ts";
import { cutText, type KubeCall, KubeClient, KubeError } from "$lib/kube/mod.ts";
import { revokePermissions } from "$lib/role/mod.ts";
import { conditionFault } from "$lib/rollout/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import {
  predictPlacement,
  READER_CALL_MS,
  type ReaderAnswer,
  type ReaderCall,
  type ReaderCancel,
  type ReaderMethod,
  readPorts,
  readWorkloads,
} from "$lib/workloads/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";

/** How long an API server has to say that it is ready. The last one may be slow. */
const READY_MS = { first: 3_000, last: 15_000 } as const;

type Handler = (kube: KubeClient, request: Uint8Array, call: KubeCall) => Promise<Uint8Array>;

const HANDLERS: Readonly<Record<ReaderMethod, Handler>> = {
  async workloads(kube, request, call) {
    const { input, output } = ClusterService.method.workloads;
    const list = await readWorkloads(kube, fromBinary(input, request), call);
    return toBinary(output, create(output, { messages: [list] }));
  },
  async placement(kube, request, call) {
    const { input, output } = ClusterService.method.placement;
    const effects = await predictPlacement(kube, fromBinary(input, request).edits, call);
    return toBinary(output, create(output, { messages: [{ effects }] }));
  },
  async ports(kube, _request, call) {
    const { output } = ClusterService.method.ports;
    return toBinary(output, create(output, { messages: [await readPorts(kube, call)] }));
  },
  async condition(kube, request, call) {
    const { input, output } = ClusterService.method.condition;
    const fault = await conditionFault(kube, fromBinary(input, request), call) ?? "";
    return toBinary(output, create(output, { messages: [{ fault: cutText(fault) }] }));
  },
};

/** Answers the calls on stdin until it ends. `lib/workloads/reader.ts` has their format. */
export async function main(): Promise<void> {
  await revokePermissions(Deno.permissions, ["run", "ffi", "sys", "env"]);
  const stdout = Deno.stdout.writable.getWriter();
  const running = new Map<number, AbortController>();
  for await (const line of linesOf(new Response(Deno.stdin.readable))) {
    const message: ReaderCall | ReaderCancel = JSON.parse(line);
    if ("cancel" in message) {
      running.get(message.cancel)?.abort();
      continue;
    }
    const cancelled = new AbortController();
    running.set(message.id, cancelled);
    void answer(message, cancelled.signal).then(async (result) => {
      running.delete(message.id);
      await stdout.write(Buffer.from(`${JSON.stringify(result)}\n`));
    });
  }
  Deno.exit();
}

async function answer(call: ReaderCall, cancelled: AbortSignal): Promise<ReaderAnswer> {
  const { id, method, request, targets } = call;
  const signal = AbortSignal.any([cancelled, AbortSignal.timeout(READER_CALL_MS)]);
  using clients = new DisposableStack();
  let kube: KubeClient | undefined;
  try {
    kube = await chooseServer(targets.map((target) => clients.use(new KubeClient(target))), signal);
    const response = await HANDLERS[method](kube, Buffer.from(request, "base64"), { signal });
    return { id, response: Buffer.from(response).toString("base64") };
  } catch (error) {
    // A list that fails does not show that Kubernetes is down, because a tenant can cause that.
    const isReady = await kube?.ready({ timeoutMs: READY_MS.first }).then(() => true, () => false);
    return { id, error: messageOf(error), isDown: !isReady };
  }
}

/**
 * Returns the first API server that is ready, or else the last one that answers.
 *
 * @throws {Error} if none answers
 */
async function chooseServer(
  servers: readonly KubeClient[],
  signal: AbortSignal,
): Promise<KubeClient> {
  let answering: KubeClient | undefined;
  let failure: unknown;
  for (const kube of servers) {
    try {
      const timeoutMs = kube === servers.at(-1) ? READY_MS.last : READY_MS.first;
      await kube.ready({ signal, timeoutMs });
      return kube;
    } catch (error) {
      if (error instanceof KubeError) answering = kube;
      failure = error;
    }
  }
  if (answering) return answering;
  throw failure;
}
