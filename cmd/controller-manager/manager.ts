/**
 * Reconciles pools with their release. Each pass observes, decides, writes the status and then
 * acts.
 */
import type { Clock } from "$lib/clock/mod.ts";
import { parseDurationMs } from "$lib/cli/mod.ts";
import {
  hasReason,
  type KubeClient,
  type KubeNode,
  type KubeObject,
  Mirror,
  TYPES,
} from "$lib/kube/mod.ts";
import {
  imageOf,
  type NodeRecord,
  type Pool,
  type PoolBaseline,
  POOLS,
  type PoolSpec,
  poolSpec,
  type PoolStatus,
} from "$lib/pool/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { Gates } from "./gates.ts";
import { LogFollower, type NodeApi, UpgradeCalls } from "./node_api.ts";
import { eventsBetween, poolStatus, recordEvent } from "./status.ts";
import {
  machineFault,
  type MemberFacts,
  type Membership,
  memberships,
  nodeFacts,
  trimNode,
} from "./members.ts";
import { carriedRecords, plan, type PoolState } from "./plan.ts";
import { inProgress, isChanging, type Observation, startRecord, step } from "./progress.ts";
import { type Tags, Targets } from "./targets.ts";

export interface ManagerDeps {
  readonly kube: KubeClient;
  readonly clock: Clock;
  /** Connects to the API of a node. @throws {Error} if there are no credentials */
  readonly node: (address: string) => Promise<NodeApi>;
  readonly tags: Tags;
  readonly log: (line: string) => void;
  /** Called after each pass. */
  readonly onReconciled?: () => void;
  /** Milliseconds between passes while nodes are being upgraded. */
  readonly busyMs?: number;
}

const BUSY_MS = 3_000;
/** Maintenance windows and channels change without an event from Kubernetes. */
const IDLE_MS = 30_000;
/** Combines changes in quick succession, including those made by the manager itself. */
const DEBOUNCE_MS = 1_000;
/** Maximum number of nodes to query at once. */
const MAX_QUERIES = 16;

/** A pool during one pass. */
interface PoolView {
  readonly pool: Pool;
  readonly spec: PoolSpec;
  readonly membership: Membership;
  /** The records and the baseline are updated during the pass. */
  records: readonly NodeRecord[];
  baseline: PoolBaseline | undefined;
}

/**
 * Manages the pools while this instance holds the lease. All state that must survive is in the
 * status of the pools.
 */
export class Manager {
  readonly #pools: Mirror<Pool>;
  readonly #nodes: Mirror<KubeObject & KubeNode>;
  readonly #calls: UpgradeCalls;
  readonly #logs: LogFollower;
  readonly #targets: Targets;
  readonly #gates: Gates;
  readonly #apis = new Map<string, NodeApi>();
  readonly #logged = new Map<string, string>();
  #wake = new AbortController();

  constructor(readonly deps: ManagerDeps) {
    const { kube, clock, log, tags } = deps;
    const changed = () => this.#wake.abort();
    this.#pools = new Mirror({ kube, type: POOLS, isWhole: true, changed, log, clock });
    this.#nodes = new Mirror({ kube, type: TYPES.nodes, keep: trimNode, changed, log, clock });
    this.#calls = new UpgradeCalls(clock, changed);
    this.#logs = new LogFollower(clock, log);
    this.#targets = new Targets(clock, tags);
    this.#gates = new Gates({
      kube,
      controlPlanes: () => this.#controlPlanes(),
      api: (address) => this.#api(address),
      log,
    });
  }

  /** Runs until `signal` aborts. */
  async run(signal: AbortSignal): Promise<void> {
    const mirrors = [this.#pools.run(signal), this.#nodes.run(signal)];
    const { clock, log, onReconciled, busyMs = BUSY_MS } = this.deps;
    try {
      while (!signal.aborted) {
        this.#wake = new AbortController();
        let busy = false;
        try {
          busy = await this.#pass(signal);
        } catch (error) {
          if (!signal.aborted) log(messageOf(error));
          busy = true;
        }
        onReconciled?.();
        const { signal: woken } = this.#wake;
        if (busy) await clock.sleep(busyMs, signal);
        else await clock.sleep(IDLE_MS, AbortSignal.any([signal, woken]));
        await clock.sleep(Math.min(DEBOUNCE_MS, busyMs), signal);
      }
    } finally {
      this.#logs.watch(new Map(), signal);
      await this.#gates.lock.release();
      for (const api of this.#apis.values()) api.close();
      await Promise.all(mirrors);
    }
  }

  /** Reconciles every pool once. Returns whether any upgrade is in progress. */
  async #pass(signal: AbortSignal): Promise<boolean> {
    if (!this.#pools.synced || !this.#nodes.synced) return false;
    const pools = this.#pools.objects;
    const nodes = this.#nodes.objects;
    const members = memberships(pools, nodes);
    const facts = new Map(nodes.map((node) => [node.metadata.name, nodeFacts(node)]));
    const views = pools.map((pool): PoolView => ({
      pool,
      spec: poolSpec(pool.spec),
      membership: members.get(pool.metadata.name) ?? { members: [], contested: [] },
      records: carriedRecords(pool),
      baseline: pool.status?.baseline,
    }));
    await this.#observeAll(views, facts, signal);
    for (const view of views) {
      // A pool whose status cannot be written must not block the others.
      await this.#reconcile(view, views, facts, signal).catch((error) => {
        if (signal.aborted) return;
        view.records = view.pool.status?.nodes ?? [];
        // The watch will deliver the newer version.
        if (!hasReason(error, "Conflict")) this.#logOnce(view.pool, messageOf(error));
      });
    }
    const records = views.flatMap(({ records }) => records);
    this.#calls.keepOnly(records);
    const { lock } = this.#gates;
    await (records.some(isChanging) ? lock.take() : lock.release());
    this.#follow(records, signal);
    return records.some(inProgress);
  }

  /** Logs an error of a pool, unless it repeats the previous one. */
  #logOnce({ metadata: { name } }: Pool, fault: string): void {
    if (this.#logged.get(name) !== fault) this.deps.log(`pool ${name}: ${fault}`);
    this.#logged.set(name, fault);
  }

  /** Updates the records of all upgrades in progress. */
  async #observeAll(
    views: readonly PoolView[],
    facts: ReadonlyMap<string, MemberFacts>,
    signal: AbortSignal,
  ): Promise<void> {
    const { clock } = this.deps;
    const work = views.flatMap((view) =>
      view.records.filter(inProgress).map((record) => ({ view, record }))
    );
    const next = new Map<NodeRecord, NodeRecord>();
    await forEachLimited(work, async ({ view, record }) => {
      const known = facts.get(record.name);
      // The node may have a new address after the reboot.
      const current = { ...record, address: known?.address || record.address };
      const observation = await this.#observe(current, view, known, signal);
      const settleMs = parseDurationMs(view.spec.healthChecks.settle);
      next.set(record, step(current, observation, { now: clock.now(), settleMs }));
    });
    signal.throwIfAborted();
    for (const view of views) view.records = view.records.map((one) => next.get(one) ?? one);
  }

  async #observe(
    record: NodeRecord,
    { spec, baseline }: PoolView,
    facts: MemberFacts | undefined,
    signal: AbortSignal,
  ): Promise<Observation> {
    const { healthChecks } = spec;
    const isRequested = record.phase === "Requested";
    // The node pulls the image first, so there is nothing to observe yet.
    if (isRequested && this.#calls.isPending(record)) return {};
    const answer = isRequested ? this.#calls.answerTo(record) : undefined;
    const answered = answer ? { answer } : {};
    try {
      const api = await this.#api(record.address);
      const snapshot = await api.snapshot(signal);
      if (snapshot.version !== record.version) return { ...answered, snapshot };
      const unhealthy = (healthChecks.node ? kubeFault(record, facts) : undefined) ??
        (healthChecks.services ? await api.unhealthyService(signal) : undefined) ??
        await this.#gates.regression(record, spec, baseline, signal);
      return { ...answered, snapshot, ...(unhealthy === undefined ? {} : { unhealthy }) };
    } catch (error) {
      return { ...answered, fault: messageOf(error) };
    }
  }

  /** Decides the next step for a pool, writes the status and then acts. */
  async #reconcile(
    view: PoolView,
    views: readonly PoolView[],
    facts: ReadonlyMap<string, MemberFacts>,
    signal: AbortSignal,
  ): Promise<void> {
    const { pool, spec, membership } = view;
    const { clock } = this.deps;
    const target = await this.#targets.of(pool, spec, signal);
    const controlPlaneBusy = views.some(({ records }) =>
      records.some((record) => inProgress(record) && facts.get(record.name)?.controlPlane)
    );
    const situation = () => ({
      spec,
      target: target.version,
      membership,
      records: view.records,
      controlPlaneBusy,
      now: clock.now(),
    });
    const { start, state } = plan(situation());
    const begun = await this.#begin(start, facts, view, target.version ?? "", signal);
    const names = new Set(begun.records.map(({ name }) => name));
    view.records = [...view.records.filter(({ name }) => !names.has(name)), ...begun.records];
    const poolState = begun.fault ??
      (begun.records.length === 0 ? state : plan(situation()).state);
    const status = poolStatus({
      pool,
      spec,
      target,
      members: membership.members,
      records: view.records,
      baseline: view.baseline,
      state: poolState,
      now: clock.now(),
    });
    await this.#write(view, status, signal);
    for (const record of view.records.filter(({ phase }) => phase === "Requested")) {
      this.#calls.request(record, spec, await this.#api(record.address), signal);
    }
  }

  /**
   * Creates records for nodes whose upgrade starts now, if the gates allow that. Skips nodes that
   * do not respond.
   */
  async #begin(
    nodes: readonly MemberFacts[],
    fleet: ReadonlyMap<string, MemberFacts>,
    view: PoolView,
    version: string,
    signal: AbortSignal,
  ): Promise<{ readonly records: NodeRecord[]; readonly fault?: PoolState }> {
    const { spec } = view;
    const records: NodeRecord[] = [];
    if (nodes.length === 0) return { records };
    const obstacle = await this.#gates.obstacle(spec, signal);
    if (obstacle) return { records, fault: obstacle };
    try {
      const earlier = view.records.some(inProgress) ? view.baseline : undefined;
      view.baseline = await this.#gates.measure(nodes, spec, earlier, signal);
    } catch (error) {
      return { records, fault: { reason: "Unreachable", message: messageOf(error) } };
    }
    const faults: string[] = [];
    await forEachLimited(nodes, async (node) => {
      try {
        const before = await (await this.#api(node.address)).snapshot(signal);
        const fault = machineFault(node, before.bootId, fleet.values());
        if (fault !== undefined) throw new Error(fault);
        if (before.state === "trial") {
          throw new Error(`${before.version} has not been confirmed yet`);
        }
        const image = imageOf(spec, version);
        const now = this.deps.clock.now();
        records.push(startRecord(node, { version, image, before, spec, now }));
      } catch (error) {
        faults.push(`${node.name}: ${messageOf(error)}`);
      }
    });
    signal.throwIfAborted();
    if (records.length > 0 || faults.length === 0) return { records };
    return { records, fault: { reason: "Unreachable", message: faults.join("; ") } };
  }

  /** Writes the status if it changed. Fails with `Conflict` if the pool was changed meanwhile. */
  async #write(view: PoolView, status: PoolStatus, signal: AbortSignal): Promise<void> {
    const { kube, clock, log } = this.deps;
    const { pool } = view;
    const { name, resourceVersion } = pool.metadata;
    const before = pool.status?.nodes ?? [];
    if (JSON.stringify(sorted(status)) === JSON.stringify(sorted(pool.status ?? {}))) return;
    const patch = {
      metadata: { resourceVersion },
      status: { ...removedFields(pool.status), ...status },
    };
    const place = { name, subresource: "status" };
    this.#pools.put(await kube.patch<Pool>(POOLS, place, patch, { signal, isWhole: true }));
    this.#logged.delete(name);
    for (const event of eventsBetween(before, view.records, (node) => this.#logs.last(node))) {
      log(`pool ${name}: ${event.reason}: ${event.message}`);
      const options = { now: clock.now(), signal };
      await recordEvent(kube, pool, event, options).catch((error) => log(messageOf(error)));
    }
  }

  /** Follows the logs of nodes that are being upgraded, and closes unused connections. */
  #follow(records: readonly NodeRecord[], signal: AbortSignal): void {
    const running = records.filter(inProgress);
    const used = running.length > 0 ? [...running, ...this.#controlPlanes()] : [];
    const addresses = new Set(used.map(({ address }) => address));
    for (const [address, api] of this.#apis) {
      if (addresses.has(address)) continue;
      api.close();
      this.#apis.delete(address);
    }
    const watched = new Map<string, NodeApi>();
    for (const { name, address } of running) {
      const api = this.#apis.get(address);
      if (api) watched.set(name, api);
    }
    this.#logs.watch(watched, signal);
  }

  #controlPlanes(): MemberFacts[] {
    return this.#nodes.objects.map(nodeFacts).filter(({ controlPlane }) => controlPlane);
  }

  async #api(address: string): Promise<NodeApi> {
    if (address === "") throw new Error("the node has no InternalIP");
    const known = this.#apis.get(address);
    if (known) return known;
    const api = await this.deps.node(address);
    // Another call may have connected to the node meanwhile.
    const other = this.#apis.get(address);
    if (other) {
      api.close();
      return other;
    }
    this.#apis.set(address, api);
    return api;
  }
}

/** Returns why a node is not healthy according to Kubernetes, or undefined if it is. */
function kubeFault({ version }: NodeRecord, facts: MemberFacts | undefined): string | undefined {
  if (!facts) return "the node is not registered in Kubernetes";
  if (facts.version !== version) {
    return `the kubelet still reports ${facts.version || "an unknown release"}`;
  }
  if (!facts.ready) return "the node is not Ready";
  return facts.schedulable ? undefined : "the node is cordoned";
}

/** Returns the fields of `status` with the value null, which removes them in a merge patch. */
function removedFields(status: Partial<PoolStatus> = {}): Record<string, null> {
  return Object.fromEntries(Object.keys(status).map((key) => [key, null]));
}

/** Sorts the keys of all objects, to compare values as JSON. */
function sorted(value: unknown): unknown {
  if (Array.isArray(value)) return value.map(sorted);
  if (typeof value !== "object" || value === null) return value;
  return Object.fromEntries(
    Object.entries(value).sort(([a], [b]) => a < b ? -1 : 1).map((
      [key, one],
    ) => [key, sorted(one)]),
  );
}

/** Runs `work` for each item, with limited concurrency. */
async function forEachLimited<T>(
  items: readonly T[],
  work: (item: T) => Promise<void>,
): Promise<void> {
  const left = items.values();
  const worker = async () => {
    for (const item of left) await work(item);
  };
  await Promise.all(Array.from({ length: Math.min(MAX_QUERIES, items.length) }, worker));
}
