/**
 * Selects the cluster that a command acts on. The first selector that is set decides:
 *
 * - Commands that call nodes: `--folder`, `--talosconfig` and `--context`, `$TALOSCONFIG`,
 *   `$TOPFCONFIG`, and then the current context of the default talosconfig.
 * - Commands that work on a folder: `--folder`, `$TOPFCONFIG`, and then the current directory.
 *
 * Inside a cluster folder, the current context may only change that folder's cluster.
 *
 * A selector that is empty or names something missing is an error. It usually comes from an unset
 * shell variable or a failed script step, and the next selector may well be production.
 */
import { resolve } from "node:path";
import { type Parsed, UsageError } from "$lib/cli/mod.ts";
import type { Talosconfig } from "$lib/talosconfig/mod.ts";
import { shellWord } from "$lib/text/mod.ts";
import type { Host } from "../host.ts";
import { clusterFlags, type NamedCluster } from "../output/commands.ts";
import { compareClusters, findEnclosingFolder, type FolderIdentity } from "./enclosing_folder.ts";
import { type FolderContext, folderTarget } from "./folder_target.ts";
import type { KnownNode } from "./known_nodes.ts";
import type { Target, TargetFlags } from "./target.ts";

/** A flag or an environment variable that is set. Only a variable can be empty. */
interface Selector {
  /** Its name in messages, such as `--folder` or `$TALOSCONFIG`. */
  readonly name: string;
  readonly value: string;
}

export interface SelectionDeps {
  readonly host: Host;
  /** Undefined during shell completion. */
  readonly command?: { readonly name: string; readonly isReadOnly: boolean } | undefined;
  note(line: string): void;
  readFolder(host: Host, path: string): Promise<FolderContext>;
  readIdentity(host: Host, path: string): Promise<FolderIdentity>;
}

interface Chosen {
  readonly target: Target;
  /** The context's own endpoints and nodes, which flags may replace in `target`. */
  readonly configured?: Target;
  /** The talosconfig context, or an empty string if a folder is selected. */
  readonly context: string;
}

/** A command's cluster. It is chosen on first use, so later file edits don't change it. */
export class Selection {
  readonly targetFlags: TargetFlags;
  /** The flags that select the same cluster in kubectl. Undefined until they are looked up. */
  kubectlFlags: readonly string[] | undefined;
  #named: NamedCluster | undefined;
  #folder: Promise<FolderContext | undefined> | undefined;
  #chosen: Promise<Chosen> | undefined;
  #talosconfigPath: Promise<string> | undefined;

  constructor(
    private readonly globals: Parsed["flags"],
    private readonly deps: SelectionDeps,
  ) {
    const { context, endpoints, nodes } = globals;
    this.targetFlags = {
      context: String(context ?? ""),
      endpoints: endpoints as readonly string[] ?? [],
      nodes: nodes as readonly string[] ?? [],
    };
  }

  /** How printed commands refer to the cluster. Undefined until the command has used one. */
  get named(): NamedCluster | undefined {
    return this.#named && { ...this.#named, kubectlFlags: this.kubectlFlags };
  }

  /** The flags that make another talosctl command select the same cluster. */
  get flags(): string[] {
    return clusterFlags(this.#named ?? {});
  }

  /** Whether the command has requested credentials for calling nodes. */
  get hasTarget(): boolean {
    return this.#chosen !== undefined;
  }

  /** Whether `--folder` or `$TOPFCONFIG` is set. */
  get hasFolderSelector(): boolean {
    return this.#folderSelector() !== undefined;
  }

  /**
   * Returns the folder path for commands that operate on a folder, such as `sync`.
   *
   * @throws {UsageError} if the variable is set but empty
   */
  subjectFolder(): string {
    const path = requireValue(this.#folderSelector()) ?? ".";
    this.#named = { folder: resolve(path) };
    return path;
  }

  /**
   * Returns the path of the folder that provides the nodes and credentials, or undefined if the
   * command uses a talosconfig.
   *
   * @throws {UsageError} if the variable is set but empty, or if the flags conflict
   */
  folderPath(): string | undefined {
    const folder = this.#flag("folder")?.value;
    const others = [this.#flag("talosconfig"), this.#flag("context")];
    if (folder === undefined) {
      const usesTalosconfig = [...others, this.#variable("TALOSCONFIG")].some(Boolean);
      return usesTalosconfig ? undefined : requireValue(this.#variable("TOPFCONFIG"));
    }
    const other = others.find(Boolean);
    if (other) throw new UsageError(`--folder and ${other.name} cannot be used together`);
    return folder;
  }

  /** Like `folderPath()`, for a caller that opens the folder and calls its nodes. */
  useFolder(): string | undefined {
    const path = this.folderPath();
    if (path === undefined || this.#named?.folder) return path;
    this.#named = { folder: resolve(path), endpoints: this.targetFlags.endpoints };
    // The variable overrides the current context, which users may not expect.
    if (!this.#flag("folder")) this.deps.note(`using the cluster in $TOPFCONFIG: ${path}`);
    return path;
  }

  /** Records that the command calls a node in maintenance mode, which belongs to no cluster. */
  useMaintenanceNode(node: string): void {
    this.#named = { ...this.#named, maintenanceNode: node };
  }

  /** Reads the selected folder. Returns undefined if the command uses a talosconfig. */
  async folder(): Promise<FolderContext | undefined> {
    const path = this.useFolder();
    if (path === undefined) return undefined;
    return await (this.#folder ??= this.deps.readFolder(this.deps.host, path));
  }

  /** Returns the endpoints, the nodes and the credentials. */
  async target(): Promise<Target> {
    return (await (this.#chosen ??= this.#choose())).target;
  }

  /** Like `target()`, but with the context's own endpoints and nodes instead of the flags'. */
  async configuredTarget(): Promise<Target> {
    const { target, configured = target } = await (this.#chosen ??= this.#choose());
    return configured;
  }

  /** Returns every node that the folder, the talosconfig context or the flags name. */
  async knownNodes(): Promise<KnownNode[]> {
    const { knownNodes } = await import("./known_nodes.ts");
    return knownNodes([await this.target(), await this.configuredTarget()], await this.folder());
  }

  /** Returns the name of the selected context, or an empty string if a folder is selected. */
  async context(): Promise<string> {
    return (await (this.#chosen ??= this.#choose())).context;
  }

  /**
   * Returns the talosconfig path without checking that it exists, since a command may create it.
   */
  async talosconfigPath(): Promise<string> {
    const { talosconfigPath } = await import("$lib/talosconfig/mod.ts");
    const flag = this.#flag("talosconfig")?.value;
    return await (this.#talosconfigPath ??= talosconfigPath(Deno, flag, this.deps.host.env));
  }

  /**
   * Returns the talosconfig path for a command that reads its contexts.
   *
   * @param remedy additional advice for when the file is missing
   * @throws {Error} if the variable is empty, or the selected file is missing
   */
  async existingTalosconfigPath(remedy = ""): Promise<string> {
    const file = this.#talosconfigSelector();
    requireValue(file);
    const path = await this.talosconfigPath();
    const { statIfPresent } = await import("$lib/files/mod.ts");
    if (!file || await statIfPresent(path)) return path;
    throw new Error(
      `Cannot find talosconfig "${path}" (set by ${file.name}): correct the path${remedy}`,
    );
  }

  /** Reads the talosconfig. @throws {Error} like `existingTalosconfigPath()` */
  async talosconfig(): Promise<Talosconfig> {
    const { openTalosconfig } = await import("$lib/talosconfig/mod.ts");
    return await openTalosconfig(Deno, await this.existingTalosconfigPath());
  }

  /**
   * Checks an implicitly selected context against the cluster folder around the current directory.
   * If they differ, a read-only command names the context.
   *
   * @throws {Error} if they differ and the command changes something
   */
  async checkCurrentContext(config: Talosconfig): Promise<void> {
    const { command, host, note, readIdentity } = this.deps;
    const context = config.find(config.current);
    const isExplicit = this.#flag("context") ?? this.#talosconfigSelector();
    if (!command || !context || isExplicit) return;
    const folder = await findEnclosingFolder();
    if (folder === undefined) return;
    const { endpoints } = this.targetFlags.endpoints.length > 0 ? this.targetFlags : context;
    const identity = await readIdentity(host, folder);
    const result = await compareClusters(identity, { ...context, endpoints });
    if (result === "same") return;

    const subject = `the current context "${config.current}"`;
    const mismatch = result === "other"
      ? `is not the cluster in "${folder}" (their CAs differ)`
      : `may not be the cluster in "${folder}" (their CAs can't be compared, and the context ` +
        "connects to other addresses)";
    if (command.isReadOnly) return note(`using ${subject}, which ${mismatch}`);
    // Commands that edit the talosconfig ignore --folder.
    const remedy = command.name.startsWith("config ")
      ? "name the context to change with --context"
      : `add --folder ${shellWord(folder)} to use the folder's cluster, or ` +
        `--context ${shellWord(config.current)} to use that context anyway`;
    throw new Error(`Cannot run "${command.name}": ${subject} ${mismatch}; ${remedy}`);
  }

  async #choose(): Promise<Chosen> {
    const folder = await this.folder();
    if (folder) return { target: folderTarget(folder, this.targetFlags), context: "" };

    const path = await this.existingTalosconfigPath(
      ', or use "--folder ." instead to select the cluster folder in the current directory',
    );
    const config = await this.talosconfig();
    const { resolveTarget } = await import("./target.ts");
    const target = resolveTarget(config, this.targetFlags, path);
    await this.checkCurrentContext(config);
    const context = this.targetFlags.context || config.current;
    // A variable may have been set for this command only, and the current context can change before
    // a printed command is pasted. So printed commands rely on neither.
    const talosconfig = this.#talosconfigSelector() && resolve(path);
    this.#named = { talosconfig, context, endpoints: this.targetFlags.endpoints };
    const { endpoints, nodes } = config.select(context);
    return { target, configured: { endpoints, nodes }, context };
  }

  #talosconfigSelector(): Selector | undefined {
    return this.#flag("talosconfig") ?? this.#variable("TALOSCONFIG");
  }

  #folderSelector(): Selector | undefined {
    return this.#flag("folder") ?? this.#variable("TOPFCONFIG");
  }

  #flag(name: string): Selector | undefined {
    const value = String(this.globals[name] ?? "");
    return value === "" ? undefined : { name: `--${name}`, value };
  }

  #variable(name: string): Selector | undefined {
    const value = this.deps.host.env[name];
    return value === undefined ? undefined : { name: `$${name}`, value };
  }
}

/** Returns a selector's value, or undefined if it is unset. @throws {UsageError} if it is empty */
function requireValue(selector: Selector | undefined): string | undefined {
  if (selector?.value !== "") return selector?.value;
  throw new UsageError(`${selector.name} is empty: give it a value, or unset it`);
}
