/**
 * Compares one of our control planes with one of Talos 1.12, in containers. Talos bootstraps a
 * cluster, our node joins it with the same configuration file, and both are then measured at the
 * same time. Only the systems' own daemons count. It takes about ten minutes, and needs root and
 * TALOS_ROOTFS; see tests/README.md.
 *
 * ```sh
 * deno task bench talos
 * ```
 *
 * @module
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { REST_TIMES, systemClock } from "$lib/clock/mod.ts";
import { IMAGES } from "$lib/config/mod.ts";
import { textLines } from "$lib/service/mod.ts";
import { TRUSTD_IDLE_MS } from "../../cmd/machined/process/trustd.ts";
import { NODE_IDS } from "../../cmd/talosctl/cluster/containers/root_filesystem.ts";
import { installClient } from "../api/talos_client.ts";
import { MixedCluster, type System, WAIT_MS } from "../cluster/_mixed.ts";
import { eventually } from "../cluster/containers.ts";
import { say } from "../support/served_images.ts";
import { lacksTalos } from "../support/talos_node.ts";
import { BASELINE, type Counters, countersOf } from "./_counters.ts";
import { print } from "./_process.ts";

const ADDRESSES: Readonly<Record<System, string>> = { talos: "10.0.2.15", ours: "10.0.2.16" };
/** By the end of this time, our node is at rest and its trustd has exited. */
const SETTLE_MS = TRUSTD_IDLE_MS + 10_000;
/** Each poll of a node at rest runs at least once in this time. */
const REST_MS = 4 * REST_TIMES.tickMs;
const PODS = 50;
const CLIENT = fileURLToPath(new URL("./_version_client.ts", import.meta.url));

type Daemons = ReadonlyMap<string, Counters>;
type Both<T> = Readonly<Record<System, T>>;

const missing = lacksTalos() ?? await installClient();
if (missing !== undefined) {
  say(`Skipping the comparison with Talos: ${missing}`);
  Deno.exit();
}
await using mixed = await MixedCluster.create(2, 0);
const { cluster } = mixed;

function both<T>(valueOf: (system: System) => T): Both<T> {
  return { talos: valueOf("talos"), ours: valueOf("ours") };
}

function nameOf(system: System): string {
  return cluster.node(ADDRESSES[system]).name;
}

function report(measure: string, unit: string, values: Both<number>, details = {}): void {
  const rounded = (value: number) => Number(value.toPrecision(3));
  const ratio = Number((values.ours / values.talos).toFixed(2));
  print({ measure, unit, ...both((system) => rounded(values[system])), ratio, ...details });
}

/** Runs the API client in the cluster's network, and yields its results. */
async function* runClient(mode: string, ...hosts: string[]): AsyncGenerator<unknown> {
  const client = [Deno.execPath(), "run", "-A", "--quiet", CLIENT];
  const command = [...client, mode, mixed.path("talos/talosconfig"), ...hosts];
  const [program = "", ...args] = await cluster.networkCommand(command);
  const child = new Deno.Command(program, { args, stdin: "null", stdout: "piped" }).spawn();
  for await (const line of textLines(child.stdout)) yield JSON.parse(line);
  assert.ok((await child.status).success, "the API client has failed");
}

/** Starts our system with its configuration on STATE, since Talos also has its own at once. */
async function startOurs(address: string): Promise<void> {
  await cluster.erase(address);
  const config = join(cluster.path(address, "state"), "config.yaml");
  await Deno.copyFile(mixed.path(mixed.fileOf(address)), config);
  await Deno.chown(config, NODE_IDS.first, NODE_IDS.first);
  await cluster.start(address);
}

/** Starts a node, and returns the seconds until its API responds and until its Node is ready. */
async function start(system: System): Promise<{ api: number; ready: number }> {
  const address = ADDRESSES[system];
  const client = runClient("wait", address);
  await client.next();
  await (system === "talos" ? mixed.install(address, system) : startOurs(address));
  // This file is written when the container starts.
  const { mtime } = await Deno.stat(
    join(cluster.containers.directory, nameOf(system), "config.json"),
  );
  const secondsUntil = (ms: number) => (ms - mtime!.getTime()) / 1_000;
  const [respondedMs] = await Array.fromAsync(client);
  if (system === "talos") await mixed.bootstrap(address);
  const wait = ["wait", "--for=condition=Ready", `node/${nameOf(system)}`];
  await eventually(() => cluster.kubectl.print(wait), WAIT_MS);
  return { api: secondsUntil(Number(respondedMs)), ready: secondsUntil(Date.now()) };
}

async function daemonsOf(system: System): Promise<Daemons> {
  const daemons = await countersOf(cluster, { node: nameOf(system) });
  daemons.delete(BASELINE);
  assert.ok(daemons.has("machined") && daemons.has("apid"), `found only ${[...daemons.keys()]}`);
  return daemons;
}

async function readDaemons(): Promise<Both<Daemons>> {
  return { talos: await daemonsOf("talos"), ours: await daemonsOf("ours") };
}

/** Returns each daemon's CPU time in milliseconds during `work`. One that exits is missed. */
async function cpuMsDuring(work: () => Promise<void>): Promise<Both<Record<string, number>>> {
  const before = await readDaemons();
  await work();
  const after = await readDaemons();
  return both((system) =>
    Object.fromEntries(
      [...after[system]].map((
        [name, { cpuMs }],
      ) => [name, Math.round(cpuMs - (before[system].get(name)?.cpuMs ?? 0))]),
    )
  );
}

function sum(values: Record<string, number>): number {
  return Object.values(values).reduce((result, value) => result + value, 0);
}

async function reportCpuRate(measure: string, ms: number): Promise<void> {
  const daemonsMs = await cpuMsDuring(() => systemClock.sleep(ms));
  report(measure, "ms/min", both((system) => sum(daemonsMs[system]) * 60_000 / ms), { daemonsMs });
}

async function reportMemory(measure: string, field: "anonymousKb" | "pssKb"): Promise<void> {
  const daemons = await readDaemons();
  const daemonsKb = both((system) =>
    Object.fromEntries([...daemons[system]].map(([name, counters]) => [name, counters[field]]))
  );
  const totals = both((system) => sum(daemonsKb[system]) / 1024);
  report(measure, "MiB", totals, { daemonsKb });
}

async function reportLatency(): Promise<void> {
  const [result] = await Array.fromAsync(runClient("latency", ADDRESSES.talos, ADDRESSES.ours));
  const [talos, ours] = result as [Record<"p50" | "p99", number>, Record<"p50" | "p99", number>];
  report("Version, median", "ms", { talos: talos.p50, ours: ours.p50 });
  report("Version, 99th percentile", "ms", { talos: talos.p99, ours: ours.p99 });
}

async function startAndDeletePods(): Promise<void> {
  const podsOn = (nodeName: string) =>
    Array.from({ length: PODS }, (_, number) => ({
      apiVersion: "v1",
      kind: "Pod",
      metadata: { name: `${nodeName}-${number}` },
      spec: { nodeName, containers: [{ name: "pause", image: IMAGES.pause }] },
    }));
  const { kubectl } = cluster;
  await kubectl.apply(...podsOn(nameOf("talos")), ...podsOn(nameOf("ours")));
  await kubectl.print(["wait", "pods", "--all", "--for=condition=Ready", "--timeout=5m"]);
  await kubectl.print(["delete", "pods", "--all", "--timeout=5m"]);
}

const starts = { talos: await start("talos"), ours: await start("ours") };
report("Start to the machine API", "s", both((system) => starts[system].api));
report("Start to Ready", "s", both((system) => starts[system].ready));
await reportCpuRate("CPU time in the first two minutes after our node is ready", SETTLE_MS);
await reportCpuRate("CPU time at rest", REST_MS);
await reportMemory("Anonymous memory at rest", "anonymousKb");
await reportMemory("PSS at rest", "pssKb");
await reportLatency();
const podsMs = await cpuMsDuring(startAndDeletePods);
report(`CPU time to start and delete ${PODS} pods`, "ms", both((system) => sum(podsMs[system])));
