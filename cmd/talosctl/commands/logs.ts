import { exactly, flag, UsageError } from "$lib/cli/mod.ts";
import { bootLogId } from "$lib/role/paths.ts";
import { ContainerDriver } from "$proto/common/common_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { command, type Session } from "../session.ts";
import { serviceIds } from "./_completion.ts";
import { containerIds, SCOPE_FLAGS } from "./containers.ts";
import { containerScope } from "../nodes/containers.ts";

/** The flag `--boot`. */
export const BOOT_FLAG = flag.int(
  "show logs from a previous boot: -1 for the last one, -2 for the one before that",
);

/** @throws {UsageError} if `--boot` is positive, or is combined with one of the `others` */
export function checkBoot(boot: number, others: Readonly<Record<string, boolean>>): void {
  if (boot > 0) {
    throw new UsageError(
      `Cannot use --boot ${boot}: use a negative number for a previous boot, such as --boot -1`,
    );
  }
  const [other] = Object.keys(others).filter((name) => others[name]);
  if (boot === 0 || other === undefined) return;
  throw new UsageError(
    `--${other} only applies to the current boot, so it cannot be used with --boot`,
  );
}

export const logsCommand = command({
  description: `Print the logs of a service or container

Run 'talosctl services' to see the service names. There are two more logs: audit records who changed
the node, and controller-runtime records what its controllers decided.

Examples:
  talosctl logs kubelet --follow
  talosctl logs machined --boot -1  # logs from before the last reboot, crash or power failure
  talosctl logs --kubernetes ID     # get the ID from 'talosctl containers --kubernetes'`,
  args: exactly("<service>"),
  flags: {
    ...SCOPE_FLAGS,
    boot: BOOT_FLAG,
    follow: flag.boolean("keep printing new lines as they arrive", { short: "f" }),
    tail: flag.int("number of recent lines to show, or -1 for all of them", {
      fallback: -1,
      shownFallback: "-1",
    }),
  },
  async run({ boot, follow, tail, kubernetes, useCri }, session: Session, [id = ""]) {
    checkBoot(boot, { follow, kubernetes });
    const client = await session.client();
    const lines = new NodeLines();
    const { namespace, driver } = containerScope(kubernetes);
    const request = {
      namespace,
      driver: useCri ? ContainerDriver.CRI : driver,
      id: bootLogId(id, boot),
      follow,
      tailLines: tail,
    };
    for await (
      const { node, message } of client.stream(MachineService.method.logs, request, { follow })
    ) {
      for (const line of lines.push(node, message.bytes)) session.out.line(line);
    }
    for (const line of lines.end()) session.out.line(line);
  },
  async complete(session, args) {
    if (args.length > 0) return [];
    const { kubernetes } = session.globals;
    return kubernetes === true ? await containerIds(session) : await serviceIds(session);
  },
});

/** Splits chunks into lines. Keeps an incomplete line until the rest arrives. */
export class LineSplitter {
  readonly #decoder = new TextDecoder();
  #held = "";

  /** Returns the lines completed by `chunk`, without newlines. */
  push(chunk: Uint8Array): string[] {
    const lines = (this.#held + this.#decoder.decode(chunk, { stream: true })).split("\n");
    this.#held = lines.pop() ?? "";
    return lines;
  }

  /** Returns the last, incomplete line, if any. */
  end(): string[] {
    const rest = this.#held + this.#decoder.decode();
    this.#held = "";
    return rest === "" ? [] : [rest];
  }
}

/** Splits the output of several nodes separately. */
export class NodeLines {
  readonly #splitters = new Map<string, LineSplitter>();

  /** Returns the lines completed by `chunk`, prefixed with the node. */
  push(node: string, chunk: Uint8Array): string[] {
    let splitter = this.#splitters.get(node);
    if (!splitter) this.#splitters.set(node, splitter = new LineSplitter());
    return splitter.push(chunk).map((line) => `${node}: ${line}`);
  }

  /** Returns the incomplete lines of all nodes. */
  end(): string[] {
    return [...this.#splitters].flatMap(([node, splitter]) =>
      splitter.end().map((line) => `${node}: ${line}`)
    );
  }
}
