/** Finds out why the scheduler, a controller or kube-proxy has not done its work for a probe. */
import { type Lease, TYPES } from "$lib/kube/mod.ts";
import { type Advice, advice, type Problem } from "$lib/problems/mod.ts";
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
  // In a trial, the cause is the change.
  const found = context.isTrial ? undefined : await findCause(context, code).catch(() => undefined);
  return found ? failure(code, `${detail}: ${found.cause}`, found.remedy) : failure(code, detail);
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

async function findCause(context: ProbeContext, code: IdleCode): Promise<Cause | undefined> {
  const { kube, signal } = context;
  const { program, rights } = WORK[code];
  const lost = await findLostRight(context, rights);
  if (lost) return lost;
  const place = { namespace: "kube-system", name: program };
  const lease = await kube.find<Lease>(TYPES.leases, place, { signal, timeoutMs: READ_MS });
  const { renewTime = "", leaseDurationSeconds = 0 } = lease?.spec ?? {};
  const hasExpired = Date.now() - Date.parse(renewTime) > leaseDurationSeconds * 1_000;
  // The leader works, and may be on another machine.
  if (lease && !hasExpired) return undefined;
  // The only control plane of a local cluster runs without leader election.
  const leader = lease
    ? `no ${program} is renewing the leader lease`
    : `${program} has no leader lease`;
  const container = containerOf(context, program);
  if (await isProgramFrozen(context.machine.containers, program, signal)) {
    const cause = `${leader}, and its process on this node is hung`;
    return { cause, remedy: advice("program.restart", { container }) };
  }
  const field = program === "kube-scheduler" ? "cluster.scheduler" : "cluster.controllerManager";
  return { cause: leader, remedy: advice("program.findCause", { container, field }) };
}
