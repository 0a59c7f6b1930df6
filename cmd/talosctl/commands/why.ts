import { ExitStatus, flag } from "$lib/cli/mod.ts";
import {
  type Diagnosis,
  type Finding,
  isSerious,
  isTalos,
  type NodeReport,
} from "$lib/diagnosis/mod.ts";
import { SKIP_REASONS } from "$lib/problems/mod.ts";
import { limitItems } from "$lib/text/mod.ts";
import { findKubectlContext } from "../kubernetes/kubectl_context.ts";
import { type Examination, examine, examineInMaintenance } from "../nodes/examine.ts";
import { blocksAllClear, uncheckedLines } from "../nodes/unchecked.ts";
import { diagnosisLines, historyLines, isForeignText } from "../output/diagnosis.ts";
import { encoding } from "../output/printer.ts";
import { command, type Session } from "../session.ts";

/** The exit status if there is a problem. */
export const HAS_PROBLEM = 2;
/** The exit status if no problem was found, but a check could not run. Errors have it, too. */
export const NOT_CHECKED = 1;
const MAX_NODES = 3;
/** What the probes of a node show. Each is in the list of what was checked, or in the other. */
const PROBED: Readonly<Record<string, string>> = {
  podStart: "pod startup",
  dns: "DNS in pods",
  service: "Services",
  podNetwork: "traffic between nodes",
  admission: "admission",
  scheduling: "scheduling",
  kubelet: "connections to the kubelets",
};

/** The subject to report as unchecked if a control plane omits one of its optional checks. */
const WORKLOAD_CHECKS: Readonly<Record<string, string>> = {
  restarts: "restarts of ready pods",
  warnings: "warning events",
};

function probedOn(reports: readonly NodeReport[], name: string): NodeReport[] {
  return reports.filter(({ answer }) => answer?.probed.includes(name));
}

/** Returns the lines that say what was checked, to qualify "No problems found". */
function checkedLines({ reports, pods, unchecked }: Examination): string[] {
  const tried = Object.entries(PROBED).filter(([name]) => probedOn(reports, name).length > 0)
    .map(([, text]) => text);
  return [
    "Checked: network, time, disks, images, services, certificates, etcd, add-ons and node status.",
    ...pods && unchecked.length === 0 ? ["No workloads, Jobs, Services or PVCs are failing."] : [],
    ...tried.length > 0 ? [`Probed: ${tried.join(", ")}.`] : [],
  ];
}

/** Returns what this examination has left out, other than for an error or a limit. */
function outOfScope({ reports, pods }: Examination): string[] {
  const untried = Object.entries(PROBED).filter(([name]) => probedOn(reports, name).length === 0)
    .map(([, text]) => text);
  const withPod = probedOn(reports, "podStart");
  const withoutPod = reports.filter((one) => !withPod.includes(one)).map(({ node }) => node);
  const isPartly = withPod.length > 0 && withoutPod.length > 0;
  return [
    ...uncheckedObjects(pods?.checked),
    "Ingresses",
    "traffic to node ports, host ports and load balancers",
    ...isPartly ? [`pods on ${limitItems(withoutPod, MAX_NODES).join(", ")}`] : [],
    ...untried,
  ];
}

function uncheckedObjects(checked: readonly string[] | undefined): string[] {
  if (!checked) return ["your own pods"];
  return Object.entries(WORKLOAD_CHECKS).flatMap(([name, text]) =>
    checked.includes(name) ? [] : text
  );
}

/** Describes each probe that fails in a way that can be intended. */
function skippedProbes(reports: readonly NodeReport[]): string[] {
  const probes = { ...PROBED, transport: "TCP and UDP between nodes" };
  return Object.entries(probes).flatMap(([name, what]) =>
    Object.entries(SKIP_REASONS).flatMap(([reason, text]) => {
      const nodes = reports.filter(({ answer }) => answer?.skipped[name] === reason)
        .map(({ node }) => node);
      return nodes.length > 0 ? [`${what} on ${nodes.join(", ")} (${text})`] : [];
    })
  );
}

export const whyCommand = command({
  description: `Explain what is wrong with the cluster and how to fix it

Prints the root causes found in the whole cluster, or on --nodes if given.

The exit status is 2 if there is a serious problem, 1 on error or if a check could not run, and 0
otherwise. Problems that are minor or have only just appeared don't count as serious.`,
  flags: {
    all: flag.boolean(
      "explain every cause, and exit with status 2 even for minor or new problems",
      {
        short: "a",
      },
    ),
    insecure: flag.boolean(
      "connect to a node in maintenance mode (encrypted, but not authenticated)",
      {
        short: "i",
      },
    ),
    output: flag.string("output format: text, json or yaml", {
      short: "o",
      fallback: "text",
      choices: ["text", "json", "yaml"],
    }),
  },
  async run({ all, insecure, output }, session: Session) {
    const examination = await examineTarget(session, insecure);
    const { reports, notes, talosNotes, unchecked } = examination;
    const diagnosis = await withCluster(session, examination.diagnosis);
    const encode = await encoding(output);
    const hasProblem = diagnosis.causes.some((cause) => all || isSerious(cause));
    if (encode) session.out.write(encode({ ...diagnosis, unchecked }));
    else {
      printCauses(session, diagnosis, all);
      if (!hasProblem) { for (const line of verdictLines(examination)) session.out.note(line); }
      for (const line of historyLines(diagnosis, { all })) session.out.line(line);
    }
    const omitted = [...skippedProbes(reports), ...encode ? [] : outOfScope(examination)];
    const remarks = [...notes, ...talosNotes, ...uncheckedLines(unchecked, omitted, { all })];
    for (const note of remarks) session.out.note(note);
    if (hasProblem) throw new ExitStatus(HAS_PROBLEM);
    if (unchecked.some(blocksAllClear)) throw new ExitStatus(NOT_CHECKED);
  },
});

/** Makes the commands in a diagnosis select the cluster in use, including those of kubectl. */
async function withCluster<T extends Diagnosis>(session: Session, diagnosis: T): Promise<T> {
  const json = JSON.stringify(diagnosis);
  if (json.includes("kubectl ")) await findKubectlContext(session);
  return JSON.parse(json, function (this: Finding, key, value) {
    // A pod's or a worker's own words must stay as they are, even if they contain a command.
    const isQuotation = key === "hint" || (key === "detail" && isForeignText(this));
    return typeof value === "string" && !isQuotation ? session.out.withCluster(value) : value;
  });
}

function printCauses(session: Session, diagnosis: Diagnosis, all: boolean): void {
  const color = diagnosis.causes.some(isSerious) ? "red" : "yellow";
  for (const line of diagnosisLines(diagnosis, { all })) {
    session.out.line(line, /^\S/.test(line) ? color : undefined);
  }
}

/** Returns the result for a cluster without a serious problem. */
function verdictLines(examination: Examination): string[] {
  const { reports, diagnosis, unchecked } = examination;
  const asked = reports.length === 1 ? reports[0]?.node : `${reports.length} nodes`;
  if (unchecked.some(blocksAllClear)) {
    return [`No serious problems found on ${asked}, but some checks could not run.`];
  }
  if (diagnosis.causes.length > 0) return [`Only minor or new problems found on ${asked}.`];
  if (reports.every(isTalos)) return [`No problems found on ${asked}.`];
  return [...checkedLines(examination), `No problems found on ${asked}.`];
}

async function examineTarget(session: Session, isInMaintenance: boolean): Promise<Examination> {
  if (isInMaintenance) {
    const [node = ""] = session.target.nodes;
    return await examineInMaintenance(await session.maintenanceClient([]), node, []);
  }
  const client = await session.clusterClient();
  return await examine(client, {
    nodes: await session.namedNodes(),
    known: await session.selection.knownNodes(),
    probes: true,
    measure: true,
    workloads: "all",
    wantsChanges: true,
    flags: session.selection.flags,
  });
}
