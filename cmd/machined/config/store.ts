/** The running machine configuration and the copy saved on STATE. */
import { writeFileDurable } from "$ffi/sync.ts";
import {
  currentConfig,
  type Finding,
  formatFinding,
  formatPath,
  INLINE_CONFIG_BYTES,
  type ListPositions,
  type MachineConfig,
  MAX_CONFIG_BYTES,
  type Mode,
  originalPath,
  parseConfig,
  type ParseOptions,
  type Path,
  repairConfig,
  validateConfig,
  withVirtualIps,
} from "$lib/config/mod.ts";
import { put, type State } from "$lib/cosi/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { ACTIVE_CONFIG, machineConfig } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { readSome } from "../process/files.ts";
import { ConfigHistory } from "./history.ts";
import { ReplacedSecrets } from "./replaced_secrets.ts";
import { needsConfirmation, type PendingConfigs } from "./state.ts";
import { type StateFileName, StateVolume } from "./state_volume.ts";

/** The file name in error messages. */
const CONFIG_NAME = "config.yaml";

/** A configuration with its original text, including comments. */
export interface RunningConfig {
  readonly text: string;
  /** The parsed values, converted to the current format, with the values of the platform. */
  readonly config: MachineConfig;
  /** Invalid values in the text, which `config` does not contain. */
  readonly invalid?: readonly Finding[];
  /** Positions of list items in the text, if `config` does not contain all of them. */
  readonly positions?: ListPositions;
}

/**
 * Returns the message for an invalid value at `field` or below it, which the running configuration
 * lacks.
 */
export function invalidValue(
  running: Pick<RunningConfig, "invalid"> | undefined,
  field: string,
): string | undefined {
  return running?.invalid?.find(({ path }) => {
    const found = `${formatPath(path)}.`;
    // A section that cannot be read may contain the field.
    return found.startsWith(`${field}.`) || (path.length > 1 && `${field}.`.startsWith(found));
  })?.message;
}

/** A text is not a valid configuration for this machine. */
export class ConfigError extends Error {
  override readonly name = "ConfigError";

  constructor(readonly findings: readonly Finding[]) {
    super(`Cannot use the configuration: ${findings.map(({ message }) => message).join("; ")}`);
  }
}

export interface ConfigStoreOptions {
  /** Default: `metal`. */
  readonly mode?: Mode;
  /** Parses large texts on another thread. Default: on this thread. */
  readonly readInWorker?: (request: ReadRequest) => Promise<Reading>;
}

/** The running configuration, and those that are saved or can replace it. */
export class ConfigStore {
  /** Undefined in maintenance mode. */
  readonly running = new Latest<RunningConfig>();
  /** The configurations that can replace the running one, and the last changes. */
  readonly pending = new Latest<PendingConfigs>({ changes: [] });
  readonly history = new ConfigHistory();
  readonly replaced = new ReplacedSecrets();
  /** Called before the services stop, or with the reason when the boot has failed. */
  beforeStop: (failure?: string) => Promise<void> = () => Promise.resolve();
  /** The results of `refuseDisk`. */
  readonly refusedDisks = new Latest<readonly Problem[]>();
  /** The configuration on the STATE volume. */
  readonly saved = new SavedConfig();
  readonly #mode: Mode;
  readonly #readInWorker: ConfigStoreOptions["readInWorker"];

  constructor({ mode = "metal", readInWorker }: ConfigStoreOptions = {}) {
    this.#mode = mode;
    this.#readInWorker = readInWorker;
  }

  /** Whether the machine reboots soon unless a client confirms the running configuration. */
  get rebootsUnlessConfirmed(): boolean {
    const trial = this.pending.value?.trial;
    return needsConfirmation(trial) && trial.afterBoot;
  }

  /**
   * Parses and validates `source` without applying it. Logs warnings.
   *
   * @throws {ConfigError} with all errors
   */
  read(
    source: string | Uint8Array,
    log: (line: string) => void,
    options: ParseOptions = {},
  ): RunningConfig {
    return this.#resultOf(readConfig({ ...options, source, mode: this.#mode }), log);
  }

  /**
   * Like `read`, but parses a large text on another thread, so that it does not block the event
   * loop.
   *
   * @throws {ConfigError} with all errors
   */
  async readInBackground(
    source: Uint8Array,
    log: (line: string) => void,
    options: Pick<ReadRequest, "repair"> = {},
  ): Promise<RunningConfig> {
    const request = { ...options, source, mode: this.#mode };
    // `read` refuses a text above the limit without parsing, so it needs no thread.
    const large = source.length > INLINE_CONFIG_BYTES && source.length <= MAX_CONFIG_BYTES;
    return this.#resultOf(
      large && this.#readInWorker ? await this.#readInWorker(request) : readConfig(request),
      log,
    );
  }

  /**
   * Parses `source` and makes it the running configuration.
   *
   * @throws {ConfigError} with all errors; the old configuration stays then
   */
  accept(
    source: string | Uint8Array,
    log: (line: string) => void,
    options: ParseOptions = {},
  ): RunningConfig {
    const next = this.read(source, log, options);
    this.running.set(next);
    return next;
  }

  /** Reports a valid value for a disk that this boot cannot use. Only a reboot changes that. */
  refuseDisk(place: Path, detail: string): void {
    const positions = this.running.value?.positions;
    const field = positions ? originalPath(place, positions) : place;
    const problem = {
      code: "config.diskRefused",
      subject: formatPath(field),
      detail,
      field,
    } as const;
    this.refusedDisks.set([...this.refusedDisks.value ?? [], problem]);
  }

  /** Logs the warnings and ignored values. @throws {ConfigError} with all errors */
  #resultOf(
    { text, config, errors, warnings, invalid, positions }: Reading,
    log: (line: string) => void,
  ): RunningConfig {
    for (const warning of warnings) log(`configuration: ${formatFinding(warning, CONFIG_NAME)}`);
    for (const one of invalid) {
      log(`configuration: ${formatFinding(one, CONFIG_NAME)}; this value is ignored`);
    }
    if (!config) {
      throw new ConfigError(
        errors.map((error) => ({ ...error, message: formatFinding(error, CONFIG_NAME) })),
      );
    }
    return {
      text,
      config: withVirtualIps(config),
      invalid,
      ...(positions ? { positions } : {}),
    };
  }
}

export interface ReadRequest extends ParseOptions {
  readonly source: string | Uint8Array;
  readonly mode: Mode;
  /** Ignores invalid values instead of rejecting the configuration. */
  readonly repair?: boolean;
}

export interface Reading {
  readonly text: string;
  /** Undefined if there are errors. */
  readonly config?: MachineConfig;
  readonly errors: readonly Finding[];
  readonly warnings: readonly Finding[];
  /** Ignored values. Empty unless the configuration was repaired. */
  readonly invalid: readonly Finding[];
  readonly positions?: ListPositions;
}

/** Parses and validates a configuration. */
export function readConfig({ source, mode, repair, ...options }: ReadRequest): Reading {
  const parsed = parseConfig(source, options);
  const { text } = parsed;
  const { errors, warnings } = validateConfig(parsed, { mode });
  const repaired = repair && errors.length > 0 ? repairConfig(parsed, { mode }) : undefined;
  const config = repaired ? repaired.config : errors.length === 0 ? parsed.config : undefined;
  if (!config) return { text, errors, warnings, invalid: [] };
  const { invalid = [], positions } = repaired ?? {};
  return {
    text,
    config: currentConfig(config).config,
    errors: [],
    warnings,
    invalid,
    ...(positions ? { positions } : {}),
  };
}

/** The configuration on the STATE volume. Nothing is saved while the volume is not mounted. */
export class SavedConfig extends StateVolume {
  /** Called after each save, for other data of the volume. Default: does nothing. */
  afterSave: () => Promise<void> = () => Promise.resolve();
  #written = false;

  /** Whether a configuration was saved since the volume was mounted. */
  get written(): boolean {
    return this.#written;
  }

  /** Path and device of the file, for messages. */
  get place(): string {
    return `"${this.#path}" on ${this.device}`;
  }

  get #path(): string {
    return this.file("config.yaml").path;
  }

  override async open(device: string): Promise<void> {
    this.#written = false;
    await super.open(device);
  }

  /** Reads the saved configuration, if any, up to one byte above the limit. */
  async read(): Promise<Uint8Array | undefined> {
    if (!this.available) return undefined;
    try {
      return await readSome(this.#path, MAX_CONFIG_BYTES + 1);
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw error;
    }
  }

  /** Reads another file of the volume, if it exists. */
  readFile(name: StateFileName, maxBytes: number): Promise<string | undefined> {
    return this.file(name).read(maxBytes);
  }

  /** Saves another file like the configuration. @throws {Error} if that fails */
  async saveFile(name: StateFileName, text: string): Promise<void> {
    if (!this.available) {
      throw new Error("Cannot save the configuration: the STATE volume is not mounted");
    }
    await this.file(name).write(text).catch((cause) => {
      throw this.#saveError(cause);
    });
  }

  /** Removes another file, if it exists. This is durable after the next save. */
  removeFile(name: StateFileName): Promise<void> {
    return this.file(name).remove();
  }

  /** Saves `text` durably and atomically. @throws {Error} if that fails; the old text stays then */
  async save(text: string): Promise<void> {
    if (!this.available) {
      throw new Error("Cannot save the configuration: the STATE volume is not mounted");
    }
    const bytes = new TextEncoder().encode(text);
    try {
      // A text can grow when it is converted from UTF-16 to UTF-8.
      if (bytes.length > MAX_CONFIG_BYTES) {
        throw new RangeError(
          `the new configuration is larger than ${MAX_CONFIG_BYTES >> 20} MiB`,
        );
      }
      await writeFileDurable(this.#path, bytes);
      this.#written = true;
    } catch (cause) {
      throw this.#saveError(cause);
    }
    await this.afterSave();
  }

  #saveError(cause: unknown): Error {
    const remedy = isFull(cause)
      ? "; free some space on the volume and apply the configuration again"
      : "";
    return new Error(
      `Cannot save the configuration in ${this.place} (the previous one is kept): ` +
        `${messageOf(cause)}${remedy}`,
      { cause },
    );
  }
}

function isFull(error: unknown): boolean {
  return error instanceof Error && "code" in error && error.code === "ENOSPC";
}

/** The running configuration, with its type. */
export const MachineConfigResource = machineConfig<MachineConfig>();

/** Publishes the running configuration as a resource until `signal` is aborted. */
export async function publishConfig(
  running: Latest<RunningConfig>,
  state: State,
  signal: AbortSignal,
): Promise<void> {
  for await (const { text, config } of running.watch(signal)) {
    await put(state, MachineConfigResource, ACTIVE_CONFIG, { text, config });
  }
}
