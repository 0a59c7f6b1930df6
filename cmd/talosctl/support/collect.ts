/** Reads everything about one node that belongs in a bug report. */
import { type Entry, execute, type Output } from "$lib/cli/mod.ts";
import { MachineConfig, NODE_DEFINITIONS, PendingConfig } from "$lib/resources/mod.ts";
import { bootLogId, KERNEL_LOG } from "$lib/role/paths.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import type { Client } from "../client/client.ts";
import { isNotFound, NodesError, reasonOf } from "../client/errors.ts";
import { containerScope } from "../nodes/containers.ts";
import type { Session } from "../session.ts";
import { hidePaths, type Secrets } from "./secrets.ts";

/** The files with the output of commands. */
const COMMANDS: Readonly<Record<string, string>> = {
  "why.txt": "why --all",
  "config-history.txt": "config-history list",
  "services.txt": "services",
  "processes.txt": "processes",
  "containers.txt": "containers --kubernetes",
  "memory.txt": "memory --verbose",
  "mounts.txt": "mounts",
  "disks.txt": "disks",
  "interfaces.txt": "interfaces",
  "routes.txt": "routes",
  "time.txt": "time",
};
const ETCD_COMMANDS = { "etcd-members.txt": "etcd members", "etcd-status.txt": "etcd status" };

/** Time limits, so that a part of a node that hangs does not hide the others. */
const LIMIT_MS = { file: 20_000, node: 5 * 60_000 } as const;
const EARLIER_BOOTS = [-1, -2, -3, -4];
const CONTAINER_LINES = 2_000;
/** Maximum length of a file. A compromised node could otherwise send data without end. */
const MAX_FILE_LENGTH = 4 * 2 ** 20;
/** Files that can contain the URL of the configuration. */
const NAMES_CONFIG_URL = /(^|\/)(machined\.log|kernel\.log|installer\.log|processes\.txt)$/;

/** What was read from a node. The texts can still contain secrets. */
export class NodeReport {
  readonly files = new Map<string, string>();
  /** The reason for each missing or incomplete file. */
  readonly errors = new Map<string, string>();
  readonly #client: Client;

  constructor(
    client: Client,
    readonly deps: {
      readonly session: Session;
      readonly commands: readonly Entry<Session>[];
      readonly secrets: Secrets;
    },
  ) {
    this.#client = client.withSignal(AbortSignal.timeout(LIMIT_MS.node));
  }

  /** Reads the node. Returns why it cannot be reached, if so. */
  async collect(): Promise<string | undefined> {
    await this.#run("version.txt", "version");
    const fault = this.errors.get("version.txt");
    if (fault !== undefined) return fault;
    await this.#configs();
    const services = await this.#ask("logs", async (client) => {
      const answers = await client.unary(MachineService.method.serviceList, {});
      return answers.flatMap(({ message }) => message.services.map(({ id }) => id));
    }) ?? ["machined"];
    await this.#logs(services);
    for (const { type, sensitive, namespace } of NODE_DEFINITIONS) {
      if (sensitive || namespace === "meta") continue;
      await this.#run(`resources/${type.toLowerCase()}.yaml`, `get ${type} -o yaml`);
    }
    for (const id of services) await this.#run(`services/${fileName(id)}.txt`, "service", id);
    const commands = { ...COMMANDS, ...services.includes("etcd") ? ETCD_COMMANDS : {} };
    for (const [name, command] of Object.entries(commands)) await this.#run(name, command);
    await this.#containerLogs();
    return undefined;
  }

  async #configs(): Promise<void> {
    for (const { type } of [MachineConfig, PendingConfig]) {
      await this.#ask("config", async (client) => {
        for await (const { message } of client.stream(ResourceService.method.list, { type })) {
          const { metadata, spec } = message.resource ?? {};
          if (!metadata) continue;
          const text = this.deps.secrets.addConfig(new TextDecoder().decode(spec?.yaml));
          if (text === undefined) {
            throw new Error("this version of talosctl cannot parse the configuration");
          }
          this.#add(`config/${fileName(metadata.id)}.yaml`, text);
        }
      });
    }
  }

  async #logs(services: readonly string[]): Promise<void> {
    const { dmesg, logs } = MachineService.method;
    const log = (name: string, id: string) =>
      this.#save(name, (client) => client.stream(logs, { namespace: "system", id, tailLines: -1 }));
    const ids = [...services, "controller-runtime", "installer"];
    await this.#save(`logs/${KERNEL_LOG}.log`, (client) => client.stream(dmesg, {}));
    for (const id of [...ids, "audit"]) await log(`logs/${fileName(id)}.log`, id);
    for (const boot of EARLIER_BOOTS) {
      const before = this.files.size;
      for (const id of [KERNEL_LOG, ...ids]) {
        await log(`logs/boot${boot}/${fileName(id)}.log`, bootLogId(id, boot));
      }
      if (this.files.size === before) break;
    }
  }

  /**
   * Collects the logs of Kubernetes' own containers. Applications are left out, because they can
   * log secrets that nothing here recognizes.
   */
  async #containerLogs(): Promise<void> {
    const { containers, logs } = MachineService.method;
    const scope = containerScope(true);
    const answers = await this.#ask("logs/pods", (client) => client.unary(containers, scope));
    for (const { id, podId } of answers?.flatMap(({ message }) => message.containers) ?? []) {
      if (id === podId || !id.startsWith("kube-system/")) continue;
      const request = { ...scope, id, tailLines: CONTAINER_LINES };
      await this.#save(`logs/pods/${fileName(id)}.log`, (client) => client.stream(logs, request));
    }
  }

  /** Saves the output of a command of talosctl. */
  async #run(name: string, command: string, ...args: string[]): Promise<void> {
    await this.#ask(name, async (client) => {
      const texts = { out: "", err: "" };
      const output: Output = {
        out: (data) =>
          texts.out += typeof data === "string" ? data : new TextDecoder().decode(data),
        err: (text) => texts.err += text,
      };
      const { commands, session } = this.deps;
      const program = { name: "talosctl", description: "", globals: {}, commands };
      const tokens = [...command.split(" "), ...args.length > 0 ? ["--", ...args] : []];
      const code = await execute(
        { ...program, session: () => session.withClient(client, output) },
        tokens,
        output,
      );
      this.#add(name, texts.out);
      // `why` has another status for the problems that it has printed.
      if (code === 1) throw new Error(texts.err.trim());
    });
  }

  async #save(
    name: string,
    read: (client: Client) => AsyncIterable<{ readonly message: { readonly bytes: Uint8Array } }>,
  ): Promise<void> {
    const decoder = new TextDecoder();
    let text = "";
    await this.#ask(name, async (client) => {
      for await (const { message } of read(client)) {
        text += decoder.decode(message.bytes, { stream: true });
        if (text.length > MAX_FILE_LENGTH) throw new Error("the log is too long and was truncated");
      }
    });
    // The start of a secret at the end of a broken stream would not be recognized.
    this.#add(name, this.errors.has(name) ? text.slice(0, text.lastIndexOf("\n") + 1) : text);
  }

  /** Notes an error under `name`, unless it says that something does not exist. */
  async #ask<T>(name: string, ask: (client: Client) => Promise<T>): Promise<T | undefined> {
    const client = this.#client.withSignal(AbortSignal.timeout(LIMIT_MS.file));
    try {
      const result = await ask(client);
      if (client.failures.length > 0) throw new NodesError(client.failures);
      return result;
    } catch (error) {
      this.deps.session.signal.throwIfAborted();
      if (!isNotFound(error)) this.errors.set(name, client.failures[0]?.reason ?? reasonOf(error));
      return undefined;
    }
  }

  #add(name: string, text: string): void {
    if (text === "") return;
    this.deps.secrets.addConfigUrls(text);
    this.files.set(name, NAMES_CONFIG_URL.test(name) ? hidePaths(text) : text);
  }
}

/** Returns a name that is safe in an archive, on all systems. */
export function fileName(name: string): string {
  return name.replace(/[^\w.-]|^\./g, "_");
}
