/** Collects the debug information of a node as text. */
import { tabulate } from "$lib/cli/mod.ts";
import { ContainerDriver } from "$proto/common/common_pb.ts";
import { type ContainerInfo, MachineService } from "$proto/machine/machine_pb.ts";
import type { Client } from "../client/client.ts";
import { failureOf, NodesError } from "../client/errors.ts";
import { serviceRow } from "../output/services.ts";

/** Timeout for each section, so that one hanging call does not block the others. */
const LIMIT = { timeoutMs: 30_000 };
/** Maximum number of lines per log. */
const LOG_LINES = 2_000;

const SYSTEM = { namespace: "system", driver: ContainerDriver.CONTAINERD };
const KUBERNETES = { namespace: "k8s.io", driver: ContainerDriver.CRI };

/**
 * Yields all debug information about a node: release, services, kernel log, and logs of services
 * and containers. A section that fails shows the error.
 */
export async function* crashDump(client: Client, node: string): AsyncGenerator<string> {
  const { containers, dmesg, serviceList, version } = MachineService.method;
  yield `\n${node}\n${"=".repeat(node.length)}\n`;
  const ids: string[] = [];
  yield* section(client, "version", async function* (client) {
    for (const { message } of await client.unary(version, {}, LIMIT)) {
      yield `${message.version?.tag ?? "unknown"}\n`;
    }
  });
  yield* section(client, "services", async function* (client) {
    const answers = await client.unary(serviceList, {}, LIMIT);
    const services = answers.flatMap(({ message }) => message.services);
    ids.push(...services.map(({ id }) => id));
    yield tabulate(services.map((service) => serviceRow(service, Date.now())));
  });
  yield* section(client, "dmesg", (client) => textOf(client.stream(dmesg, {}, LIMIT)));
  for (const id of ids) {
    yield* section(client, id, (client) => logOf(client, { ...SYSTEM, id }));
  }
  const found: ContainerInfo[] = [];
  yield* section(client, "containers", async function* (client) {
    const answers = await client.unary(containers, KUBERNETES, LIMIT);
    found.push(...answers.flatMap(({ message }) => message.containers));
    yield tabulate(found.map(({ id, image, pid, status }) => [id, image, String(pid), status]));
  });
  for (const { id, podId } of found) {
    // A pod sandbox has no log.
    if (id === podId) continue;
    yield* section(client, id, (client) => logOf(client, { ...KUBERNETES, id }));
  }
}

/** Yields a section with its title, and the error if it fails. */
async function* section(
  client: Client,
  title: string,
  textsOf: (client: Client) => AsyncIterable<string>,
): AsyncGenerator<string> {
  yield `\n> ${title}\n${"-".repeat(title.length + 2)}\n\n`;
  // Collects the failures of this section only.
  const sectionClient = client.withSignal(client.signal);
  // Collected, since the user may read the output for longer than the timeout, for example with
  // `less`.
  let text = "";
  try {
    for await (const part of textsOf(sectionClient)) text += part;
    if (sectionClient.failures.length > 0) throw new NodesError(sectionClient.failures);
  } catch (error) {
    client.signal.throwIfAborted();
    text += `(unavailable: ${failureOf("", error).reason})\n`;
  }
  yield text;
}

type LogSource = typeof SYSTEM & { readonly id: string };

function logOf(client: Client, source: LogSource): AsyncIterable<string> {
  const request = { ...source, tailLines: LOG_LINES };
  return textOf(client.stream(MachineService.method.logs, request, LIMIT));
}

/** Yields the text of a stream, and a newline if its last line has none. */
async function* textOf(
  stream: AsyncIterable<{ readonly message: { readonly bytes: Uint8Array } }>,
): AsyncGenerator<string> {
  const decoder = new TextDecoder();
  let last = "\n";
  for await (const { message } of stream) {
    const text = decoder.decode(message.bytes, { stream: true });
    if (text !== "") yield last = text;
  }
  if (!last.endsWith("\n")) yield "\n";
}
