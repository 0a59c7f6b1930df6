/** Finds out why the scheduler, a controller or kube-proxy has not done its work for a probe. */
import { type KubeNode, TYPES } from "$lib/kube/mod.ts";
import { type Advice, advice, type Problem } from "$lib/problems/mod.ts";
import {
  ELECTED_COMPONENTS,
  type ElectedComponent,
  leaderHost,
  readLeaderLease,
} from "../kubernetes/control_plane/leaders.ts";
import { isProgramFrozen, programContainer } from "../kubernetes/control_plane/programs.ts";
import { failure, type ProbeContext, READ_MS } from "./context.ts";

const ACCOUNT = "system:serviceaccount:kube-system";

/** The program behind each problem, and what its users have to be able to create. */
const WORK = {
  "pods.notCreated": {
    program: "kube-controller-manager",
    rights: [
      { user: `${ACCOUNT}:deployment-controller`, group: "apps", resource: "replicasets" },
      { user: `${ACCOUNT}:replicaset-controller`, group: "", resource: "pods" },
    ],
  },
  "pods.noEndpoints": {
    program: "kube-controller-manager",
    rights: [{
      user: `${ACCOUNT}:endpointslice-controller`,
      group: "discovery.k8s.io",
      resource: "endpointslices",
    }],
  },
  "pods.notScheduled": {
    program: "kube-scheduler",
    rights: [{ user: "system:kube-scheduler", group: "", resource: "bindings" }],
  },
} as const;

type IdleCode = keyof typeof WORK;

/** Returns the problem, with its cause and its repair if Kubernetes shows them. */
export async function idleProgram(
  context: ProbeContext,
  code: IdleCode,
  detail: string,
): Promise<Problem[]> {
  const { program } = WORK[code];
  const search = context.isTrial ? findOtherLeader(context, program) : findCause(context, code);
  try {
    const found = await search;
    return found ? failure(code, `${detail}: ${found.cause}`, found.remedy) : failure(code, detail);
  } catch {
    // Any control plane node may be the leader, so nothing points to this one.
    const field = ELECTED_COMPONENTS[program];
    return failure(code, detail, advice("program.findLeader", { program, field }));
  }
}

/** A permission that a user of Kubernetes needs. The default verb is `create`. */
interface Right {
  readonly user: string;
  readonly verb?: string;
  readonly group: string;
  readonly resource: string;
}

export const PROXY_RIGHT = {
  user: `${ACCOUNT}:kube-proxy`,
  verb: "list",
  group: "",
  resource: "services",
};

interface Cause {
  readonly cause: string;
  readonly remedy: Advice;
}

function containerOf({ node }: ProbeContext, program: string): string {
  return programContainer(program, node.metadata.name);
}

/** Returns the first of these rights from Kubernetes' default roles that is missing. */
export async function findLostRight(
  context: ProbeContext,
  rights: readonly Right[],
): Promise<Cause | undefined> {
  const call = { signal: context.signal, timeoutMs: READ_MS };
  for (const { user, verb = "create", group, resource } of rights) {
    const review = { spec: { user, resourceAttributes: { verb, group, resource } } };
    const { status } = await context.kube
      .create<{ status: { allowed: boolean } }>(TYPES.accessReviews, {}, review, call);
    if (status.allowed) continue;
    return {
      cause: `RBAC no longer allows ${user} to ${verb} ${resource}`,
      remedy: advice("apiserver.restoreRoles", {
        container: containerOf(context, "kube-apiserver"),
      }),
    };
  }
  return undefined;
}

/** In a trial, the cause is the change, unless another node's instance has failed the probe. */
async function findOtherLeader(
  context: ProbeContext,
  program: ElectedComponent,
): Promise<Cause | undefined> {
  const lease = await readLeaderLease(context.kube, program, context.signal);
  const host = leaderHost(lease, Date.now());
  if (host === undefined || host === Deno.hostname()) return undefined;
  const { cause, remedy } = await describeLeader(context, program, host);
  return { cause: `${cause}, so check ${ELECTED_COMPONENTS[program]} on that node`, remedy };
}

/** Names the leader by its Node, whose name may differ from the host name in the domain. */
async function describeLeader(
  { kube, signal }: ProbeContext,
  program: ElectedComponent,
  host: string,
): Promise<Cause> {
  const select = { labelSelector: "node-role.kubernetes.io/control-plane" };
  const { items } = await kube.list<KubeNode>(TYPES.nodes, select, { signal, timeoutMs: READ_MS });
  const names = items.map(({ metadata }) => metadata.name);
  const shortName = (name: string) => name.toLowerCase().split(".")[0];
  const fitting = names.filter((name) => shortName(name) === shortName(host));
  const [node = host] = fitting.length === 1 ? fitting : [];
  const container = programContainer(program, node);
  return {
    cause: `the ${program} on ${node} holds the leader lease`,
    remedy: advice("program.checkLeader", { node, container, field: ELECTED_COMPONENTS[program] }),
  };
}

async function findCause(context: ProbeContext, code: IdleCode): Promise<Cause> {
  const { kube, signal } = context;
  const { program, rights } = WORK[code];
  const lost = await findLostRight(context, rights);
  if (lost) return lost;
  const lease = await readLeaderLease(kube, program, signal);
  const host = leaderHost(lease, Date.now());
  if (host !== undefined) return await describeLeader(context, program, host);
  // The only control plane of a local cluster runs without leader election.
  const leader = lease
    ? `no ${program} is renewing the leader lease`
    : `${program} has no leader lease`;
  const container = containerOf(context, program);
  if (await isProgramFrozen(context.machine.containers, program, signal)) {
    const cause = `${leader}, and its process on this node is hung`;
    return { cause, remedy: advice("program.restart", { container }) };
  }
  const field = ELECTED_COMPONENTS[program];
  return { cause: leader, remedy: advice("program.findCause", { container, field }) };
}
