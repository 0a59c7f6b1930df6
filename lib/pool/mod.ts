/**
 * Node pools, which the Talos Controller Manager upgrades: the resource type `Pool` of
 * `upgrade.talos.dev/v1alpha1` and the manifests of the program.
 *
 * ```ts
 * import assert from "node:assert/strict";
 * import { poolDefinition, poolSpec } from "$lib/pool/mod.ts";
 *
 * assert(poolSpec({ version: "v0.2.0" }).concurrency === 1);
 * assert(poolDefinition().metadata.name === "pools.upgrade.talos.dev");
 * ```
 *
 * @module
 */
export {
  type Channel,
  type Condition,
  type Day,
  DAYS,
  type Failure,
  FAILURES,
  imageOf,
  type NodeRecord,
  type Phase,
  type Pool,
  POOL_LABEL,
  type PoolBaseline,
  poolDefinition,
  POOLS,
  type PoolSpec,
  poolSpec,
  type PoolStatus,
  RETRY_ANNOTATION,
  type Window,
} from "./pool.ts";
export {
  CONTROLLER_MANAGER,
  CREDENTIALS,
  type DeploymentOptions,
  HEALTH_PORT,
  managerManifests,
  NAMESPACE,
} from "./manifests.ts";
