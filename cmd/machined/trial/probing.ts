/** Compares the probes before and after a change. */
import { pollUntil } from "$lib/clock/mod.ts";
import { type PlannedChange, type ProbeName, PROBES, probesOf } from "$lib/config/mod.ts";
import { type Problem, PROBLEM_TYPES, problemId, rootCauses } from "$lib/problems/mod.ts";
import { limitedList, logChanges, messageOf } from "$lib/text/mod.ts";
import type { HealthyParts, ProbeBaseline } from "../config/state.ts";
import { apiServerContainer } from "../kubernetes/control_plane/programs.ts";
import { type ProbedMachine, READ_MS } from "../probes/context.ts";
import { ProbePod } from "../probes/pod.ts";
import { ALL_PROBES, type Outcome, runProbes } from "../probes/table.ts";
import type { Regression } from "./health.ts";

/** How long to wait for the probe pod to start: before the change, and in each check after it. */
const START_MS = { before: 30_000, after: 5_000 } as const;
/** The probe pod that was started before a change is removed if no trial begins in this time. */
const UNCLAIMED_MS = 15_000;
/**
 * The probes that also run in the pod from before the change. `dns` is not among them, because a
 * change may replace the name servers, and a running pod keeps the old ones.
 */
const OF_RUNNING_PODS: readonly ProbeName[] = ["podNetwork", "service"];
/**
 * These probes create objects or call other hosts. Once they have passed, a trial repeats them only
 * if a check of the node fails.
 */
const COSTLY: readonly ProbeName[] = [
  "registries",
  "admission",
  "scheduling",
  "newService",
  "endpointSlices",
];

/** If these probes fail before a change, they are not repeated, because waiting does not help. */
const LASTING: readonly ProbeName[] = ["registries", "room", "staticPods"];
/** These probes depend on a component that watches the API server, such as kube-proxy. */
const WATCHING: readonly ProbeName[] = ["service", "scheduling", "newService", "endpointSlices"];

/** Maximum number of subjects in a warning. Each pod that the kubelet rejected is a subject. */
const MAX_NAMED = 10;

/** Returns the probes that cover a change. */
export function probesFor(plan: readonly PlannedChange[]): ProbeName[] {
  return [...new Set(plan.flatMap(({ path }) => probesOf(path) ?? []))];
}

/** Only fields that affect the API server or etcd are covered by the `admission` probe. */
function concernsApiServer(names: readonly string[]): boolean {
  return names.includes("admission");
}

/** Returns the probes that cover a change, but were not measured for the baseline. */
export function unmeasured({ probes }: HealthyParts, plan: readonly PlannedChange[]): ProbeName[] {
  return probesFor(plan).filter((name) =>
    ALL_PROBES.includes(name) && !probes?.measured?.includes(name)
  );
}

/** Returns the baseline of a trial from the outcomes of the probes before its change. */
export function probeBaseline(outcomes: readonly Outcome[]): ProbeBaseline {
  const passed = outcomes.filter(({ problems }) => problems.length === 0);
  return {
    failing: Object.fromEntries(
      outcomes.map(({ name, problems }) => [name, problems.map(({ subject }) => subject)]),
    ),
    slowestMs: Math.round(Math.max(0, ...passed.map(({ tookMs }) => tookMs))),
  };
}

/**
 * Returns the probe failures that are new since the baseline. Failures that merely follow from
 * others are left out.
 */
export function probeRegressions(
  { failing }: ProbeBaseline,
  outcomes: readonly Outcome[],
): Regression[] {
  const added = outcomes.flatMap(({ name, problems }) =>
    problems.filter(({ subject }) => failing[name]?.includes(subject) === false)
      .map((problem) => ({ ...problem, name, ...ranking(problem) }))
  );
  return rootCauses(added).map(({ root }) => ({
    layer: "probe",
    // The ID omits the problem code, which can change from one attempt to the next.
    id: `${root.name}/${root.subject}`,
    text: `${root.detail} (${problemId(root)})`,
    progress: root.certainty ? root.detail : WAITING[root.name] ?? root.detail,
    needsWatch: WATCHING.includes(root.name),
    ...root.certainty === "final" && { isFinal: true },
    // Each round of probes is a new attempt.
    ...root.certainty === "error" && { attempt: crypto.randomUUID(), error: root.detail },
  }));
}

export function failedProbe(name: string, error: unknown): Regression {
  const text = `cannot check that ${claim(name)}: ${messageOf(error)}`;
  return { layer: "probe", id: `${name}/`, text, progress: "the probes have not passed yet" };
}

/**
 * Returns what a probe proves, as a clause for a message. The step of reading the Node, which all
 * probes need, gives "pods work".
 */
function claim(name: string): string {
  return PROBES[name as ProbeName]?.replace(/^./, (first) => first.toLowerCase()) ?? "pods work";
}

function ranking({ code }: Problem) {
  return { explains: PROBLEM_TYPES[code].explains, isConfirmed: true };
}

/** The progress messages for probes that normally fail for a while after a good change. */
const WAITING: Partial<Record<ProbeName, string>> = {
  podStart: "the test pod has not started yet",
  podNetwork: "pods cannot reach other nodes yet",
  transport: "pods cannot reach other nodes over TCP and UDP yet",
  egress: "pods cannot reach the gateway yet",
  service: "pods cannot reach Services yet",
  newService: "kube-proxy has not picked up a new Service yet",
  dns: "pods cannot resolve DNS names yet",
  kubelet: "the API server cannot reach the kubelet yet",
  endpointSlices: "a new Service has no endpoints yet",
  scheduling: "the test pod has not been scheduled yet",
};

/**
 * Returns warnings for the probes and add-ons that a trial cannot require, because they already
 * failed or had no result before the change.
 */
export function probeWarnings(baseline: HealthyParts, plan: readonly PlannedChange[]): string[] {
  const failing = Object.entries(baseline.probes?.failing ?? {})
    .filter(([name, subjects]) => subjects.length > 0 && name !== "staticPods")
    .map(([name, subjects]) => {
      const text = claim(name);
      const which = limitedList(subjects.filter((subject) => subject !== ""), MAX_NAMED);
      return `the trial does not check that ${text}: that check is already ` +
        `failing${which && ` for ${which}`}`;
    });
  const addons = (baseline.uncheckedWorkloads ?? []).map((name) =>
    `the trial does not check that new ${name} pods start: not all of the existing pods are ` +
    "known to be ready and up to date"
  );
  const { omitted } = baseline.userPods ?? {};
  const pods = omitted
    ? [`the trial skips ${omitted} of this node's pods: there are too many to check`]
    : [];
  return [...failing, ...addons, ...pods, ...unmeasuredWarnings(baseline, plan)];
}

function unmeasuredWarnings(baseline: HealthyParts, plan: readonly PlannedChange[]): string[] {
  // Without a kubelet, there are no pods to protect.
  const unknown = baseline.services.includes("kubelet") ? unmeasured(baseline, plan) : [];
  if (unknown.length === 0) return [];
  const what = unknown.length === 1 ? claim(unknown[0]!) : "pods work";
  const reason = baseline.node === undefined
    ? "Kubernetes does not report this node as Ready"
    : `these probes had no result before the change: ${unknown.join(", ")}`;
  return [`the trial does not check that ${what}: ${reason}`];
}

export interface TrialProbes extends AsyncDisposable {
  regressions(signal: AbortSignal): Promise<Regression[]>;
  /** Forgets which probes have passed, because something may have restarted since. */
  reset(): void;
}

export class Probing {
  readonly #logFault: (line: string) => void;
  /**
   * The probe pod from before the change. It shows damage that a new pod would hide, because the
   * CNI plugins set sysctls and firewall rules again for each new pod.
   */
  #before: { readonly pod: ProbePod; readonly timer: ReturnType<typeof setTimeout> } | undefined;

  constructor(readonly machine: ProbedMachine & { readonly log: (line: string) => void }) {
    this.#logFault = logChanges(machine.log);
  }

  /**
   * Runs probes before a change, and keeps their pod for the trial of that change.
   *
   * @param settleMs how long to repeat failing probes, which may be recovering from the last change
   */
  async baseline(names: readonly ProbeName[], settleMs: number): Promise<ProbeBaseline> {
    const pod = new ProbePod(this.machine);
    let outcomes: readonly Outcome[] = [];
    let measured: ProbeName[] = [];
    await pollUntil(async () => {
      measured = [];
      outcomes = await runProbes(this.machine, {
        names,
        isTrial: true,
        testsApiServer: concernsApiServer(names),
        pod,
        startMs: START_MS.before,
        onMeasured: (name) => measured.push(name),
        onError: (name, error) => this.#logFault(failedProbe(name, error).text),
      }, new AbortController().signal);
      return outcomes.every(({ name, problems }) =>
        problems.length === 0 || LASTING.includes(name)
      );
    }, { pauseMs: 1_000, limitMs: settleMs });
    const apiServer = outcomes.length > 0 ? await this.#apiServer() : undefined;
    await this.#remove(this.#claim());
    this.#before = { pod, timer: setTimeout(() => this.#remove(this.#claim()), UNCLAIMED_MS) };
    return { ...probeBaseline(outcomes), measured, apiServer };
  }

  /**
   * Starts the probes after a change.
   *
   * @param afterBoot whether to treat errors like timeouts, since they stop once other pods start
   */
  begin(baseline: ProbeBaseline | undefined, afterBoot = false): TrialProbes {
    const names = Object.keys(baseline?.failing ?? {}) as ProbeName[];
    let old = this.#claim();
    let pod = new ProbePod(this.machine);
    let passed: readonly ProbeName[] = [];
    const replacePod = () => {
      if (!pod.isStarted) return;
      void this.#remove(pod);
      pod = new ProbePod(this.machine);
    };
    return {
      regressions: async (signal) => {
        if (!baseline) return [];
        const compare = async (some: readonly ProbeName[], from: ProbePod) => {
          // A probe without a result has not passed.
          const errors: Regression[] = [];
          const outcomes = await runProbes(this.machine, {
            names: some,
            isTrial: true,
            testsApiServer: concernsApiServer(baseline.measured ?? names),
            pod: from,
            startMs: START_MS.after,
            onError: (name, error) => errors.push(failedProbe(name, error)),
          }, signal);
          const regressions = [...probeRegressions(baseline, outcomes), ...errors];
          const good = outcomes.filter((one) => probeRegressions(baseline, [one]).length === 0);
          passed = [...passed, ...good.map(({ name }) => name).filter((n) => COSTLY.includes(n))];
          const hasApiRestarted = regressions.length > 0 &&
            await this.#apiServer() !== baseline.apiServer;
          const silence = afterBoot ? { attempt: undefined, isFinal: false } : {};
          return regressions.map((one) => ({ ...one, hasApiRestarted, ...silence }));
        };
        if (old?.isStarted) {
          const found = await compare(names.filter((name) => OF_RUNNING_PODS.includes(name)), old);
          if (found.length > 0) return found;
          await this.#remove(old);
          old = undefined;
        }
        const found = await compare(names.filter((name) => !passed.includes(name)), pod);
        // The kubelet backs off for a long time before it retries the same pod.
        if (found.some(({ id, attempt }) => id === "podStart/" && attempt)) replacePod();
        return found;
      },
      reset: () => {
        passed = [];
        replacePod();
      },
      [Symbol.asyncDispose]: async () => void await Promise.all([old, pod].map(this.#remove)),
    };
  }

  #apiServer(): Promise<string | undefined> {
    return apiServerContainer(this.machine.containers.cri, AbortSignal.timeout(READ_MS))
      .catch(() => undefined);
  }

  #claim(): ProbePod | undefined {
    const { pod, timer } = this.#before ?? {};
    clearTimeout(timer);
    this.#before = undefined;
    return pod;
  }

  readonly #remove = async (pod: ProbePod | undefined): Promise<void> => {
    await pod?.[Symbol.asyncDispose]()
      .catch((error) => this.#logFault(`Cannot remove the test pod: ${messageOf(error)}`));
  };
}
