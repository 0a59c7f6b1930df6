/** Publishes the problems of the parts that are not controllers, and logs all problems. */
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { formatPath } from "$lib/config/mod.ts";
import {
  type Controller,
  type ControllerEngine,
  exclusive,
  shared,
  type StateReader,
  weak,
} from "$lib/cosi/mod.ts";
import { explaining, type Problem, problemIn, problemText, rootCauses } from "$lib/problems/mod.ts";
import {
  type CurrentProblem,
  currentProblems,
  InvalidSetting,
  ProblemResource,
  putProblems,
} from "$lib/resources/mod.ts";
import { Latest, type ServiceManager, type Wake } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { ConfigStore } from "./config/store.ts";
import type { ApiIdentity } from "./identity/certificate.ts";
import type { Stage } from "./init/console.ts";
import type { Machine } from "./machine.ts";
import { serviceProblems } from "./process/consequences.ts";
import { extensionProblems } from "./release/extensions.ts";

/** A part of machined that knows its own problems. */
export interface ProblemSource {
  problems(): readonly Problem[];
  /** Notified or set when the problems may have changed. */
  readonly changes: readonly (Wake | Latest<unknown>)[];
}

/** Returns the controller that publishes the problems of `sources`. It runs only after changes. */
export function sourcesController(sources: readonly ProblemSource[]): Controller {
  return {
    name: "problems.SourceController",
    inputs: [],
    outputs: [shared(ProblemResource)],
    async run(rt) {
      const follow = async (change: Wake | Latest<unknown>) => {
        if (change instanceof Latest) return rt.wakeOn(change);
        while (!rt.signal.aborted) {
          // In this order, so that no change is missed.
          const changed = change.next(rt.signal);
          rt.wake();
          await changed;
        }
      };
      for (const change of sources.flatMap(({ changes }) => changes)) void follow(change);
      for await (const pass of rt.passes()) {
        await putProblems(pass, sources.flatMap((source) => source.problems()));
      }
    },
  };
}

/** The services that are down, why they are, and what the daemons report. */
export function serviceSource(
  services: Pick<ServiceManager, "problems" | "problemsChanged">,
  runningConfig: Latest<unknown>,
): ProblemSource {
  return {
    changes: [services.problemsChanged, runningConfig],
    problems: () => serviceProblems(services.problems(), runningConfig.value !== undefined),
  };
}

/** The controllers whose last pass has failed, and why. */
export function controllerSource(
  controllers: Pick<ControllerEngine, "errors">,
  changed: Wake,
): ProblemSource {
  return {
    changes: [changed],
    problems: () =>
      [...controllers.errors()].flatMap(([subject, error]) => {
        const failing: Problem = { code: "controller.failing", subject, detail: messageOf(error) };
        const cause = problemIn(error);
        if (cause) return [cause];
        // etcd waits for the certificates that these controllers issue.
        return [
          subject.startsWith("secrets.") ? explaining(failing, "service.down/etcd") : failing,
        ];
      }),
  };
}

/** The invalid values of the running configuration, and a volume that cannot store it. */
export function configSource(
  { running, saved, refusedDisks }: Pick<ConfigStore, "running" | "saved" | "refusedDisks">,
): ProblemSource {
  return {
    changes: [running, refusedDisks],
    problems: () => [
      ...refusedDisks.value ?? [],
      ...(running.value?.invalid ?? []).map(({ path, line, message }): Problem => {
        const subject = formatPath(path) || "-";
        const detail = message.startsWith(`${subject}: `)
          ? message.slice(subject.length + 2)
          : message;
        return {
          code: "config.invalidValue",
          subject,
          detail,
          field: path,
          ...line ? { line } : {},
        };
      }),
      ...nodeProblem("disk.stateUnusable", saved.fault),
    ],
  };
}

/** The extensions that the node should run, and does not. */
export function extensionSource(
  { config, host, releases }: Pick<Machine, "config" | "host" | "releases">,
): ProblemSource {
  return {
    changes: [config.running],
    problems: () =>
      extensionProblems(
        config.running.value?.config,
        host.extensions,
        releases.slots !== undefined,
      ),
  };
}

/** The last sequence if it has failed, and maintenance mode. */
export function stageSource(
  stage: Pick<Stage, "lastError">,
  identity: Pick<ApiIdentity, "current" | "inMaintenance">,
): ProblemSource {
  return {
    changes: [identity.current],
    problems: () => [
      ...nodeProblem("boot.failed", stage.lastError),
      ...nodeProblem(
        "config.missing",
        identity.inMaintenance ? "the node is in maintenance mode" : undefined,
      ),
    ],
  };
}

/** Returns a problem of the whole node, or none without a detail. */
function nodeProblem(code: Problem["code"], detail: string | undefined): Problem[] {
  return detail === undefined ? [] : [{ code, subject: "", detail }];
}

/** Returns the confirmed root causes, the most important first. */
export function confirmedRoots(problems: readonly CurrentProblem[]): CurrentProblem[] {
  return rootCauses(problems).filter(({ isConfirmed }) => isConfirmed).map(({ root }) => root);
}

/**
 * Returns the controller that logs the start and the end of each confirmed problem, and lists the
 * values of the configuration that are not used. It passes the root causes to `onRoots`.
 */
export function readerController(
  { log, onRoots, clock = systemClock }: {
    readonly log: (line: string) => void;
    readonly onRoots: (roots: readonly CurrentProblem[]) => void;
    readonly clock?: Clock;
  },
): Controller {
  let logged = new Set<string>();
  return {
    name: "problems.ReaderController",
    inputs: [weak(ProblemResource)],
    outputs: [exclusive(InvalidSetting)],
    async run(rt) {
      for await (const pass of rt.passes()) {
        const all = await currentProblems(pass, { clock, unconfirmed: true });
        for (const { isConfirmed, type, ageMs, field, line, detail } of all) {
          if (!isConfirmed) pass.requeueAfter(Math.ceil(type.graceMs - ageMs));
          if (!field) continue;
          const spec = { ...line === undefined ? {} : { line }, problem: detail };
          await pass.put(InvalidSetting, formatPath(field) || "-", spec);
        }
        const confirmed = new Map(all.filter((one) => one.isConfirmed).map((one) => [one.id, one]));
        for (const id of logged) if (!confirmed.has(id)) log(`problem ${id} is resolved`);
        for (const [id, one] of confirmed) {
          if (!logged.has(id)) log(`problem ${id}: ${problemText(one)}`);
        }
        logged = new Set(confirmed.keys());
        onRoots(confirmedRoots(all));
      }
    },
  };
}

/**
 * Returns the warning of a service in `talosctl services`, which `talosctl health` and clients of
 * 0.9 read. machined has the root causes that no other service shows.
 */
export async function serviceWarning(
  id: "kubelet" | "machined",
  state: StateReader,
): Promise<string> {
  const isShownElsewhere = ({ code, explains, type }: CurrentProblem) =>
    code === "service.down" || code === "config.missing" ||
    explains.slice(type.explains.length).some((one) => one.startsWith("service.down/")) ||
    (type.isMinor && type.area !== "config");
  return confirmedRoots(await currentProblems(state, { unconfirmed: true }))
    .filter((one) => !isShownElsewhere(one) && one.type.warnsOn === id)
    .map((one) => one.field ? `${one.subject}: ${problemText(one)}` : problemText(one)).join("; ");
}
