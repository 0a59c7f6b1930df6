import { durationFromMs } from "@bufbuild/protobuf/wkt";
import { flag, parseDurationMs } from "$lib/cli/mod.ts";
import { type Explanation, isSerious } from "$lib/diagnosis/mod.ts";
import { waitFor } from "$lib/health/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { printable } from "$lib/text/mod.ts";
import { ClusterService } from "$proto/cluster/cluster_pb.ts";
import { EtcdState } from "$proto/inspect/inspect_pb.ts";
import { type Examination, examine, type ExamineOptions } from "../nodes/examine.ts";
import { askCluster } from "../nodes/reports.ts";
import { blocksAllClear, uncheckedText } from "../nodes/unchecked.ts";
import { command, type Session } from "../session.ts";
import { localKubernetes } from "../cluster/state.ts";
import { MEMBER_FLAGS, membersByFlags } from "../client/target.ts";
import type { Client } from "../client/client.ts";
import { failureOf, NodesError } from "../client/errors.ts";
import { findTalosControlPlane } from "../client/talos_control_plane.ts";
import { runE2eTests } from "../kubernetes/e2e.ts";
import { clientHealth } from "../kubernetes/health.ts";

/** Gives the node time to report that the checks timed out. */
const MARGIN_MS = 30_000;
/** The pause between requests for problems. Each one makes all nodes repeat their checks. */
const PROBLEMS_MS = 10_000;
const EXAMINED: Omit<ExamineOptions, "known"> = {
  nodes: [],
  probes: true,
  workloads: "kube-system",
  flags: [],
};

export const healthCommand = command({
  description: `Wait until the cluster is healthy

Waits until every health check passes and 'talosctl why' finds no serious problems. Shows what it
is waiting for. Workloads outside kube-system are not checked.`,
  flags: {
    ...MEMBER_FLAGS,
    k8sEndpoint: flag.string(
      "Kubernetes API address, if the one in the kubeconfig isn't reachable",
    ),
    runE2e: flag.boolean("also run one Kubernetes conformance test"),
    server: flag.boolean("run the checks on the node; if false, run them from this computer", {
      fallback: true,
    }),
    verbose: flag.boolean("also print the checks that pass right away", { short: "v" }),
    waitTimeout: flag.duration("how long to wait before giving up", {
      fallback: parseDurationMs("20m"),
    }),
  },
  async run({ server, k8sEndpoint, runE2e, verbose, waitTimeout, ...flags }, session: Session) {
    const client = await session.oneNodeClient("health");
    const members = membersByFlags(flags);
    // The nodes of a local cluster use an endpoint that exists only in their network.
    const reachable = k8sEndpoint || await localKubernetes(session);
    const startMs = performance.now();
    const say = (line: string) => session.out.note(line);
    const progress = verbose ? say : onlyWaits(say);
    const onClient = async () => {
      const lines = clientHealth({
        client,
        of: (node) => client.only(node),
        members,
        k8sEndpoint: reachable,
        timeoutMs: waitTimeout,
      });
      for await (const line of lines) progress(line);
    };
    const onNode = async (node: Client) => {
      const stream = node.stream(ClusterService.method.healthCheck, {
        waitTimeout: durationFromMs(waitTimeout),
        clusterInfo: {
          controlPlaneNodes: [...members.controlPlane],
          workerNodes: [...members.workers],
          forceEndpoint: k8sEndpoint,
        },
      }, { timeoutMs: waitTimeout + MARGIN_MS });
      for await (const { message } of stream) progress(message.message);
      if (node.failures.length > 0) throw new NodesError(node.failures);
    };
    if (!server) await onClient();
    else {
      await onNode(client.withSignal(client.signal)).catch(async (error) => {
        if (failureOf("", error).talosVersion === undefined) throw error;
        // A Talos node can't run our checks. Use one of our control planes, if there is one.
        const ours = (await askCluster(client)).reports.find(({ isProven }) => isProven);
        if (ours) return await onNode(client.only(ours.target ?? ours.node));
        if (!await findTalosControlPlane([client])) throw error;
        await onClient();
      });
    }
    const known = await session.selection.knownNodes();
    let talosNotes: readonly string[] = [];
    const problems = {
      name: "all nodes to report no problems",
      async fault() {
        const examination = await examine(client, { ...EXAMINED, known });
        talosNotes = examination.talosNotes;
        return firstProblem(examination);
      },
    };
    const options = { timeoutMs: waitTimeout, pollMs: PROBLEMS_MS, signal: client.signal };
    for await (const line of waitFor([problems], options, performance.now() - startMs)) {
      progress(line);
    }
    for (const line of talosNotes) say(line);
    if (runE2e) await runE2eTests({ client, k8sEndpoint: reachable, say });
    say(
      'The cluster is healthy. Applications are not included; to check them, run "talosctl why".',
    );
  },
});

/** Returns a `say` that omits the checks that pass at once. Nodes send the lines of Talos 0.9. */
function onlyWaits(say: (line: string) => void): (line: string) => void {
  let hasWaited = false;
  return (line) => {
    const state = /^waiting for [^:]+: (\.\.\.|OK)$/.exec(line)?.[1];
    if (state === undefined || state === "OK" && hasWaited) say(line);
    hasWaited = state === undefined;
  };
}

/** Returns the first reason why `why` or `status` would fail, or a probe that has just failed. */
function firstProblem({ reports, diagnosis, unchecked }: Examination): string | undefined {
  const cause = diagnosis.causes.find((cause) => isSerious(cause) || hasFailedProbe(cause));
  if (!cause) {
    const silent = reports.find(({ answer }) => answer?.state?.etcd === EtcdState.NO_QUORUM);
    if (silent) return printable(`${silent.node}: etcd has no quorum, or is too slow to respond`);
    const prevented = unchecked.find(blocksAllClear);
    return prevented && `not fully checked: ${uncheckedText(prevented)}`;
  }
  // A pod that was not created or not scheduled has no node.
  const place = cause.nodes.join(", ") || "Kubernetes";
  const subject = cause.subject === "" ? "" : ` (${cause.subject})`;
  return printable(`${place}: ${cause.summary}${subject} [${cause.code}]; see "talosctl why"`);
}

function hasFailedProbe(cause: Explanation): boolean {
  if (cause.minor) return false;
  return [cause, ...cause.consequences]
    .map(({ code }) => problemType(code))
    .some(({ isProbed, isSeenIntermittently }) => isProbed || isSeenIntermittently);
}
