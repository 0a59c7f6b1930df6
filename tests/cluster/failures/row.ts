import type { ProblemCode } from "$lib/problems/mod.ts";
import type { ContainerCluster } from "../containers.ts";
import type { Cause } from "./causes.ts";

/** Without its CNI plugin no pod ends, so a reboot waits two minutes for each priority. */
export const STUCK_DRAIN_MS = 480_000;

/** A row of the table of failures. */
export interface Failure {
  readonly title: string;
  readonly cause: Cause;
  /** The first cause that `why` lists has to match all of `says`, `place`, `node` and `code`. */
  readonly says: RegExp;
  readonly place?: RegExp;
  readonly node?: string;
  readonly code?: ProblemCode;
  /** Has to match one of the lines under "Before". */
  readonly before?: RegExp;
  /** Must not match the remedy. */
  readonly neverAdvises?: RegExp;
  /** Whether the cause has to give the exit status 2. */
  readonly isSerious?: true;
  /** Whether a workload counts while it is marked as new. By default, the row waits for more. */
  readonly countsAtOnce?: true;
  /** Whether to ask only `node`. Ask it directly if the cluster may not reach it. */
  readonly asksNode?: "directly" | "viaControlPlane";
  /**
   * What repairs it: the node, the last command of the advice, or a person outside of the cluster,
   * for whom the test undoes the cause.
   */
  readonly repair: "node" | "command" | "outside";
  /** A script of sed for a command that opens an editor. Default: the first configuration. */
  readonly edit?: string;
  /** Matches a cause that can appear after the command. The test follows its advice, too. */
  readonly laterAdvice?: RegExp;
  /** For a failure that can end before `why` sees it. */
  readonly isRepaired?: (cluster: ContainerCluster) => Promise<boolean>;
  /** The time limit for the repair. Default: four minutes. */
  readonly recoveryMs?: number;
  /** Default: one control plane and a worker. */
  readonly masters?: 2;
}
