import {
  type Command,
  command as makeCommand,
  type CommandSpec,
  flag,
  type Flags,
  InterruptError,
  type Output,
  type Parsed,
  type Program,
  UsageError,
  type Values,
} from "$lib/cli/mod.ts";
import { unlessAborted } from "$lib/clock/mod.ts";
import type { Talosconfig } from "$lib/talosconfig/mod.ts";
import type { Client, ClientOptions } from "./client/client.ts";
import {
  addressesOfHosts,
  endpointsOfHosts,
  expectedNames,
  type FolderContext,
} from "./client/folder_target.ts";
import { Selection, type SelectionDeps } from "./client/selection.ts";
import type { Host } from "./host.ts";
import { NodesError } from "./client/errors.ts";
import { Heartbeat } from "./output/heartbeat.ts";
import { encoding, Printer } from "./output/printer.ts";
import type { Target, TargetFlags } from "./client/target.ts";

/** Timeout for connecting to an endpoint before the next one is tried. */
const DIAL_MS = 5_000;

/**
 * Options for listing resources. The lists are short, so a timeout means that the node is
 * unresponsive.
 */
export const LIST_OPTIONS = { timeoutMs: 60_000 };

/** The context of a command: output, client and host. */
export class Session {
  readonly out: Printer;
  /** Repeats what a long-running command is waiting for. */
  readonly heartbeat: Heartbeat;
  readonly selection: Selection;
  readonly target: TargetFlags;
  /** The value of `--folder`, or an empty string. */
  readonly folderFlag: string;
  readonly #interrupt = new AbortController();
  #client: Client | undefined;
  /** Whether the user's editor has the terminal. */
  isEditing = false;

  constructor(
    readonly globals: Parsed["flags"],
    output: Output,
    readonly host: Host,
    /** Names of the flags on the command line. */
    readonly given: Parsed["given"],
    /** What selecting a cluster needs, or the selection of the command that runs this one. */
    source: Omit<SelectionDeps, "host" | "note"> | Selection,
  ) {
    this.out = new Printer(output, () => this.selection.named);
    const note = (line: string) => this.out.note(line);
    this.heartbeat = new Heartbeat({ note });
    this.selection = source instanceof Selection
      ? source
      : new Selection(globals, { host, note, ...source });
    this.target = { ...this.selection.targetFlags, nodes: globals.nodes as string[] ?? [] };
    this.folderFlag = String(globals.folder ?? "");
  }

  /** Aborted when the user interrupts. */
  get signal(): AbortSignal {
    return this.#interrupt.signal;
  }

  /** Aborts all calls. */
  interrupt(): void {
    this.#interrupt.abort(new InterruptError("interrupted"));
  }

  /** Reads the user's answer to a question. @throws {InterruptError} on an interrupt */
  async answer(): Promise<string> {
    return (await unlessAborted(this.host.stdinLine(), this.signal)).trim();
  }

  /** Asks a question whose default answer is no. @throws {InterruptError} on an interrupt */
  async confirm(question: string): Promise<boolean> {
    this.out.note(`${question} [y/N]`);
    return /^y(es)?$/i.test(await this.answer());
  }

  /** Opens a file in the user's editor and returns its exit code. */
  async edit(editor: string, path: string): Promise<number> {
    this.isEditing = true;
    try {
      return await this.host.edit(editor, path);
    } finally {
      this.isEditing = false;
    }
  }

  talosconfigPath(): Promise<string> {
    return this.selection.talosconfigPath();
  }

  talosconfig(): Promise<Talosconfig> {
    return this.selection.talosconfig();
  }

  /** Returns the folder that this command uses in place of the talosconfig, if there is one. */
  folder(): Promise<FolderContext | undefined> {
    return this.selection.folder();
  }

  /** Returns the nodes in `--nodes`. A host of the folder is replaced by its address. */
  async namedNodes(): Promise<readonly string[]> {
    const folder = await this.folder();
    return folder ? addressesOfHosts(folder, this.target.nodes) : this.target.nodes;
  }

  /** Returns the endpoints, the nodes and the credentials, from the folder or the talosconfig. */
  resolvedTarget(): Promise<Target> {
    return this.selection.target();
  }

  /** Returns a client for the selected nodes. Connects with the first call. */
  async client(): Promise<Client> {
    return this.#client ??= await this.#makeClient();
  }

  /**
   * Like client(), for commands that look at the whole cluster. Without `--nodes`, it selects all
   * nodes of a folder, because Kubernetes does not list one that has failed to join.
   */
  async clusterClient(): Promise<Client> {
    const folder = await this.folder();
    if (!folder || this.target.nodes.length > 0) return await this.client();
    const nodes = folder.nodes.map(({ address }) => address);
    return this.#client ??= await this.#makeClient(Infinity, { nodes });
  }

  /**
   * Like client(), for commands that change a node. If no nodes are selected, calls only the first
   * endpoint. Otherwise, a command that is repeated while that node reboots would change another
   * node. If a folder's host is selected, other machines at its address refuse the change.
   */
  async changingClient(): Promise<Client> {
    const folder = await this.folder();
    const warn = (line: string) => this.out.note(`warning: ${line}`);
    const names = folder && await expectedNames(folder, this.selection.targetFlags, warn);
    return this.#client ??= await this.#makeClient(1, {}, { expectedNames: names });
  }

  /** Like changingClient(), to undo a change. That may have renamed the node, so any name fits. */
  async undoingClient(): Promise<Client> {
    return this.#client ??= await this.#makeClient(1);
  }

  /**
   * Like changingClient(), but connects to the node itself, which must have one of these keys.
   * @throws {UsageError} for several nodes
   */
  async pinnedClient(fingerprints: readonly string[]): Promise<Client> {
    using usual = await this.#makeClient(1);
    const { nodes } = usual;
    if (nodes.length > 1) {
      throw new UsageError(
        "--cert-fingerprint only works with a single node: select one with --nodes",
      );
    }
    const folder = await this.folder();
    const endpoints = folder ? endpointsOfHosts(folder, nodes) : nodes;
    const direct = nodes.length === 0 ? {} : { endpoints, nodes: [] };
    return this.#client ??= await this.#makeClient(1, direct, { fingerprints });
  }

  /**
   * Returns `chosen`, for commands that support only one node.
   *
   * @throws {UsageError} for several nodes
   */
  async oneNodeClient(command: string, chosen: Promise<Client> = this.client()): Promise<Client> {
    const client = await chosen;
    const { requireOneNode } = await import("./client/target.ts");
    requireOneNode(command, client.nodes);
    return client;
  }

  /**
   * Returns a client for a node in maintenance mode, without a client certificate. Checks the
   * node's certificate against the fingerprints, if any. @throws {UsageError} unless there is
   * exactly one node
   */
  async maintenanceClient(fingerprints: readonly string[]): Promise<Client> {
    const { maintenanceClient } = await import("./client/client.ts");
    const options = { dialMs: DIAL_MS, signal: this.signal, env: this.host.env };
    // Such a node needs no credentials, so only the flag is a reason to read a folder.
    const folder = this.folderFlag ? await this.folder() : undefined;
    const nodes = folder ? endpointsOfHosts(folder, this.target.nodes) : this.target.nodes;
    this.selection.useMaintenanceNode(nodes.join(","));
    return this.#client ??= maintenanceClient(nodes, fingerprints, options);
  }

  /** Returns a session for a command that another one runs. It shares the connections. */
  withClient(client: Client, output: Output): Session {
    const globals = { ...this.globals, nodes: client.nodes };
    const session = new Session(globals, output, this.host, new Set(), this.selection);
    session.#client = client;
    return session;
  }

  /**
   * Returns a new client, which the caller disposes of, for other nodes or another endpoint.
   * Without either, it calls the first endpoint.
   */
  separateClient(nodes: readonly string[], endpoint?: string): Promise<Client> {
    const endpoints = endpoint === undefined ? {} : { endpoints: [endpoint] };
    return this.#makeClient(1, { nodes, ...endpoints });
  }

  /** Closes connections. @throws {NodesError} if some of the nodes failed */
  close(): void {
    this.#client?.[Symbol.dispose]();
    const failures = this.#client?.failures ?? [];
    if (failures.length > 0) throw new NodesError(failures);
  }

  /**
   * Uses at most `maxEndpoints` endpoints. If nodes are selected, uses all, since each forwards
   * calls to them.
   */
  async #makeClient(
    maxEndpoints = Infinity,
    other: Partial<Target> = {},
    checks: Pick<ClientOptions, "fingerprints" | "expectedNames"> = {},
  ): Promise<Client> {
    const [selected, { makeClient }] = await Promise.all([
      this.resolvedTarget(),
      import("./client/client.ts"),
    ]);
    const target = { ...selected, ...other };
    const endpoints = target.nodes.length > 0
      ? target.endpoints
      : target.endpoints.slice(0, maxEndpoints);
    return makeClient({ ...target, endpoints }, {
      dialMs: DIAL_MS,
      signal: this.signal,
      env: this.host.env,
      ...checks,
      onStreamFailure: ({ node, reason }) => this.out.note(`${node}: ${reason}`),
    });
  }
}

export function command<F extends Flags>(spec: CommandSpec<F, Session>): Command<Session> {
  return makeCommand(spec);
}

const OUTPUT = {
  output: flag.string("output format: table, json or yaml", {
    short: "o",
    fallback: "table",
    choices: ["table", "json", "yaml"],
  }),
};

/** Defines a command that prints a table, or objects with `--output json` or `yaml`. */
export function tableCommand<F extends Flags>(spec: CommandSpec<F, Session>): Command<Session> {
  return makeCommand<F & typeof OUTPUT, Session>({
    ...spec,
    flags: { ...spec.flags, ...OUTPUT } as F & typeof OUTPUT,
    async run(values, session, args) {
      const { output } = values as Values<typeof OUTPUT>;
      session.out.encode = await encoding(output);
      return await spec.run(values as Values<F>, session, args);
    },
  });
}

/** Returns the whole program, for the commands that describe it. */
export type MakeProgram = (output: Output, host: Host) => Program<Session>;
