/**
 * Measures how long changes interrupt the Kubernetes API of three control planes in containers.
 * Clients on a worker write through the virtual IP, KubePrism and the `kubernetes` Service. The
 * baseline is a period without a change. It needs root.
 *
 * Optional arguments select scenarios:
 *
 * ```sh
 * deno run -A tests/bench/gaps.ts [scenario...]
 * ```
 *
 * @module
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { holdersOfVip, measureGaps, startClients } from "../cluster/_gaps.ts";
import type { Operator } from "../cluster/_sync.ts";
import { createThreeControlPlanes, unlist } from "../cluster/_three_control_planes.ts";
import { eventually } from "../cluster/containers.ts";
import { print } from "./_process.ts";

/** The cluster starts with the images of the current release under this earlier tag. */
const START_VERSION = KUBERNETES_VERSION.replace(/\d+$/, "0");
const QUIET_MS = 10_000;
/** Longer than the leases of the virtual IP and of an API server's Service endpoint. */
const FAILOVER_MS = 30_000;
/** etcd's leadership goes to the member that responds first, so choosing one takes a few tries. */
const MAX_TRANSFERS = 30;

/** The scenarios in the order in which they run. */
const SCENARIOS: Readonly<Record<string, (operator: Operator) => Promise<unknown>>> = {
  "no-change": () => systemClock.sleep(QUIET_MS),
  "api-server-flag": (operator) =>
    syncFlag(operator, "apiServer", { "default-not-ready-toleration-seconds": "60" }),
  "etcd-flag": (operator) => syncFlag(operator, "etcd", { "snapshot-count": "20000" }),
  "reboot": rebootControlPlanes,
  "upgrade-k8s": upgradeKubernetes,
  "replace-node": replaceHolder,
  "rotate-ca": rotateCas,
  "kill-holder": (operator) => killHolder(operator, { leadsEtcd: false }),
  "kill-leading-holder": (operator) => killHolder(operator, { leadsEtcd: true }),
};

/** The names of the current control plane nodes. */
let controlPlanes = ["test-master-1", "test-master-2", "test-master-3"];

async function syncFlag(operator: Operator, component: string, extraArgs: object): Promise<void> {
  operator.write(`control-plane/${component}.yaml`, { cluster: { [component]: { extraArgs } } });
  await operator.sync();
}

async function rebootControlPlanes(operator: Operator): Promise<void> {
  const addresses = controlPlanes.map((name) => operator.cluster.node(name).ip);
  await operator.expect(0, "-n", addresses.join(), "reboot");
}

async function upgradeKubernetes(operator: Operator): Promise<void> {
  await operator.expect(0, "upgrade-k8s", "--to", KUBERNETES_VERSION);
  // Otherwise the next sync would go back to the earlier version.
  const file = await Deno.readTextFile(join(operator.cluster.folder, "topf.yaml"));
  operator.write("topf.yaml", file.replace(START_VERSION, KUBERNETES_VERSION));
}

async function findHolder({ cluster }: Operator): Promise<string> {
  const holders = await holdersOfVip(cluster, controlPlanes);
  assert.equal(holders.length, 1, `the nodes with the virtual IP are [${holders}]`);
  return holders[0]!;
}

async function replaceHolder(operator: Operator): Promise<void> {
  const holder = await findHolder(operator);
  const { name } = await operator.cluster.add("control-plane");
  unlist(operator, holder);
  await operator.sync(["--new", name, "--remove", holder]);
  controlPlanes = [...controlPlanes.filter((other) => other !== holder), name];
}

async function rotateCas(operator: Operator): Promise<void> {
  await operator.expect(0, "rotate-ca", "--dry-run=false");
  const { folder } = operator.cluster;
  await Deno.rename(join(folder, "new-secrets.yaml"), join(folder, "secrets.yaml"));
  await operator.expect(0, "gen", "talosconfig", "--force");
  await operator.cluster.fetchKubeconfig();
}

/** An etcd election adds to the gap, so this first moves the leadership to or from the holder. */
async function killHolder(operator: Operator, wanted: { leadsEtcd: boolean }): Promise<void> {
  const { cluster } = operator;
  const holder = await findHolder(operator);
  for (let transfers = 0;; transfers++) {
    const leader = await findEtcdLeader(operator);
    if ((leader === holder) === wanted.leadsEtcd) break;
    assert.ok(transfers < MAX_TRANSFERS, `etcd's leadership stays on ${leader}`);
    await cluster.talosctl(leader, "etcd", "forfeit-leadership");
  }
  await cluster.kill(holder);
  await systemClock.sleep(FAILOVER_MS);
  await cluster.start(holder);
  await eventually(() => operator.expect(0, "health", "--folder", "."));
}

async function findEtcdLeader({ cluster }: Operator): Promise<string> {
  for (const name of controlPlanes) {
    const [, row = ""] = (await cluster.talosctl(name, "etcd", "status")).split("\n");
    const [, member, , , leader] = row.split(/\s{2,}/);
    if (member === leader) return name;
  }
  throw new Error("etcd has no leader");
}

const names = Object.keys(SCENARIOS);
const unknown = Deno.args.find((name) => !names.includes(name));
if (unknown !== undefined) {
  throw new Error(`Cannot run the scenario "${unknown}": choose from ${names.join(", ")}`);
}

const operator = await createThreeControlPlanes({
  flags: ["--kubernetes-version", START_VERSION],
  alias: (name) => name.replace(`:v${KUBERNETES_VERSION}`, `:v${START_VERSION}`),
});
await using cluster = operator.cluster;
await startClients(cluster);
for (const [scenario, change] of Object.entries(SCENARIOS)) {
  if (Deno.args.length > 0 && !Deno.args.includes(scenario)) continue;
  const startMs = performance.now();
  const gaps = await measureGaps(cluster, () => change(operator));
  print({
    scenario,
    seconds: Math.round((performance.now() - startMs) / 1_000),
    load: Number(Deno.loadavg()[0]?.toFixed(1)),
    ...Object.fromEntries(gaps.map(({ path, ...gap }) => [path, gap])),
  });
}
