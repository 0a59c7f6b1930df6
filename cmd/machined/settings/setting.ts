/** The one way in which a part of the configuration reaches a running node. */
import { isDeepStrictEqual } from "node:util";
import { type MachineConfig, originalPath } from "$lib/config/mod.ts";
import {
  type Controller,
  type ControllerEngine,
  type Input,
  type Pass,
  shared,
  weak,
} from "$lib/cosi/mod.ts";
import { type Problem, problemIn } from "$lib/problems/mod.ts";
import { ACTIVE_CONFIG, ProblemResource, putProblems } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type ConfigStore, MachineConfigResource } from "../config/store.ts";

/** Keeps one part of the node as the configuration says. */
export interface Setting<Spec = unknown> {
  /** Names the setting in messages, and is the subject of its problem if it throws. */
  readonly name: string;
  /** What `plan` reads besides the configuration. */
  readonly inputs?: readonly Input[];
  /** Other values that `plan` reads. */
  readonly changes?: readonly Latest<unknown>[];
  /**
   * Starts when the boot has prepared the kernel and /var. Default: with the first configuration.
   */
  readonly needsBoot?: true;
  /** Returns the wanted state as plain data. It has no side effects. */
  plan(config: MachineConfig, pass: Pass): Spec | Promise<Spec>;
  /**
   * Establishes `spec` and undoes what it lacks. It is called when the plan changes, and again
   * while it returns problems or throws.
   *
   * @param previous of the last call that did not throw; undefined at first in each boot
   */
  apply(
    spec: Spec,
    previous: Spec | undefined,
    signal: AbortSignal,
  ): Promise<readonly Problem[] | void> | readonly Problem[] | void;
  /**
   * Returns the problems that `next` is certain to cause. It has no side effects.
   *
   * @param running undefined until the boot has prepared the kernel and /var
   */
  predict?(
    next: MachineConfig,
    running: MachineConfig | undefined,
  ): Promise<readonly Problem[]> | readonly Problem[];
}

/** Returns whether a change leaves these fields of `machine` as they are. */
export function keepsFields(
  next: MachineConfig,
  running: MachineConfig | undefined,
  ...fields: (keyof MachineConfig["machine"])[]
): boolean {
  return running !== undefined &&
    fields.every((field) => isDeepStrictEqual(next.machine[field], running.machine[field]));
}

/** The delay before a setting with problems is applied again doubles between these limits. */
const RETRY_MS = { first: 1_000, longest: 60_000 } as const;

/** What `settingController` needs from `Settings`. */
interface SettingTracker {
  /** Called with undefined before a pass, and afterwards with the text that it has applied. */
  readonly onApplied?: (text: string | undefined) => void;
  /** Converts the field of a problem to its place in the text. */
  readonly place?: (field: NonNullable<Problem["field"]>) => NonNullable<Problem["field"]>;
}

/** Returns a controller that applies the changes of a setting and reports its problems. */
export function settingController<Spec>(
  setting: Setting<Spec>,
  { onApplied = () => {}, place = (field) => field }: SettingTracker = {},
): Controller {
  let last: { readonly spec: Spec } | undefined;
  let failures = 0;
  async function reconcile(config: MachineConfig, pass: Pass, signal: AbortSignal) {
    const spec = await setting.plan(config, pass);
    if (last && failures === 0 && isDeepStrictEqual(spec, last.spec)) return [];
    const problems = await setting.apply(spec, last?.spec, signal) ?? [];
    last = { spec };
    return problems.map((one) => one.field ? { ...one, field: place(one.field) } : one);
  }
  const failure = (error: unknown): Problem[] => [
    problemIn(error) ??
      { code: "config.settingFailed", subject: setting.name, detail: messageOf(error) },
  ];
  return {
    name: `config.${setting.name.replace(/^./, (first) => first.toUpperCase())}Controller`,
    inputs: [weak(MachineConfigResource, ACTIVE_CONFIG), ...setting.inputs ?? []],
    outputs: [shared(ProblemResource)],
    async run(rt) {
      for (const value of setting.changes ?? []) rt.wakeOn(value);
      for await (const pass of rt.passes()) {
        const active = await pass.find(MachineConfigResource, ACTIVE_CONFIG);
        if (!active) continue;
        onApplied(undefined);
        const problems = await reconcile(active.config, pass, rt.signal).catch(failure);
        failures = problems.length === 0 ? 0 : failures + 1;
        if (failures > 0) {
          pass.requeueAfter(Math.min(RETRY_MS.first * 2 ** (failures - 1), RETRY_MS.longest));
        }
        await putProblems(pass, problems);
        // The engine would end the others only after the pass, and so after `onApplied`.
        await dropOthers(pass, problems, this.name);
        onApplied(active.text);
      }
    },
  };
}

async function dropOthers(pass: Pass, problems: readonly Problem[], owner: string): Promise<void> {
  for (const { metadata, spec } of await pass.list(ProblemResource)) {
    const remains = problems.some(({ code, subject }) =>
      code === spec.code && subject === spec.subject
    );
    if (metadata.owner === owner && !remains) await pass.drop(ProblemResource, metadata.id);
  }
}

/** The settings of a node, and which configuration each has applied. */
export class Settings {
  readonly #applied = new Map<Setting, string | undefined>();
  readonly #started = new Set<Setting>();
  readonly #changed = new Latest(true);
  #isBooted = false;

  constructor(
    readonly config: Pick<ConfigStore, "running">,
    readonly controllers: Pick<ControllerEngine, "register">,
  ) {}

  /** Adds settings. Those with `needsBoot` start with `start()`, the others at once. */
  add(...settings: Setting[]): void {
    for (const setting of settings) {
      this.#applied.set(setting, undefined);
      if (!setting.needsBoot) this.#start(setting);
    }
  }

  /** Starts the settings with `needsBoot`. */
  start(): void {
    this.#isBooted = true;
    for (const setting of this.#applied.keys()) if (setting.needsBoot) this.#start(setting);
  }

  /** Returns the problems that the settings are certain to have with a configuration. */
  async predict(next: MachineConfig): Promise<Problem[]> {
    const running = this.#isBooted ? this.config.running.value?.config : undefined;
    const all = [...this.#applied.keys()].map((setting) => setting.predict?.(next, running) ?? []);
    return (await Promise.all(all)).flat();
  }

  /** Returns the names of the settings that have not applied the running configuration yet. */
  pending(): string[] {
    const text = this.config.running.value?.text;
    return [...this.#applied].filter(([, applied]) => applied === undefined || applied !== text)
      .map(([{ name }]) => name);
  }

  /**
   * Waits until every setting has applied the running configuration. Then their problems are
   * current, and the services that they restart have stopped and are not up until they work again.
   *
   * @param names the settings to wait for; default: all
   * @throws the reason of `signal`
   */
  async untilApplied(signal: AbortSignal, names?: readonly string[]): Promise<void> {
    for await (const _ of this.#changed.watch(signal)) {
      if (!this.pending().some((name) => names?.includes(name) ?? true)) return;
    }
    signal.throwIfAborted();
  }

  /** Like `untilApplied`, for the settings besides `own` that have started. */
  untilOthersApplied(own: Setting, signal: AbortSignal): Promise<void> {
    const others = [...this.#started].filter((setting) => setting !== own);
    return this.untilApplied(signal, others.map(({ name }) => name));
  }

  #start(setting: Setting): void {
    this.#started.add(setting);
    this.controllers.register(settingController(setting, {
      onApplied: (text) => {
        this.#applied.set(setting, text);
        this.#changed.set(true);
      },
      place: (field) => {
        const positions = this.config.running.value?.positions;
        return positions ? originalPath(field, positions) : field;
      },
    }));
  }
}
