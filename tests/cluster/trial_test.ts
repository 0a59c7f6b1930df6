/**
 * Tests that nodes undo changes that cut them off, and survive a power failure during a change.
 * Each of the three nodes has its own cases, so that their trials run at the same time.
 */
// @size ci, long
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { applyPatch, type PatchOperation } from "$lib/config/mod.ts";
import { say } from "../support/served_images.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const NODES = ["10.0.2.15", "10.0.2.16", "10.0.2.17"] as const;
const GATEWAY = "10.0.2.2";
const NEEDS = { kubernetes: false } as const;
const LONG = { ...NEEDS, size: "long" } as const;
const LIMIT_MS = 120_000;

let cluster: ContainerCluster;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

/** Runs talosctl in the network of the nodes, where it reaches any address that they have. */
function talosctl(address: string, ...args: string[]) {
  return cluster.inNetwork(...cluster.user.commandLine(["-e", address, "-n", address, ...args]));
}

/** Returns a patch that gives eth0 these settings. */
function eth0(settings: object): PatchOperation[] {
  const value = [{ interface: "eth0", ...settings }];
  return [{ op: "add", path: "/machine/network/interfaces", value }];
}

function staticAddress(cidr: string, gateway = GATEWAY) {
  return { cidr, routes: [{ network: "0.0.0.0/0", gateway }] };
}

const saved = (node: string) => Deno.readTextFile(`${cluster.path(node, "state")}/config.yaml`);

/**
 * Patches a node without any flag. Returns the result, and whether the node has saved the patch.
 */
async function patch(node: string, operations: PatchOperation[], at = node) {
  const before = await saved(node);
  const run = await talosctl(at, "patch", "machineconfig", "-p", JSON.stringify(operations));
  const after = await saved(node);
  assert.ok(after === before || after === applyPatch(before, operations));
  return { ...run, isKept: after !== before, output: run.stderr + await cluster.console(node) };
}

async function assertRolledBack(node: string, operations: PatchOperation[], cause: RegExp) {
  const { code, stderr, isKept, output } = await patch(node, operations);
  assert.deepEqual([code, isKept], [1, false], output);
  assert.match(/the change was rolled back: .*/.exec(stderr)?.[0] ?? output, cause);
  assert.match(await cluster.talosctl(node, "get", "problems"), /config\.rolledBack/);
}

async function assertKept(node: string, operations: PatchOperation[], at = node) {
  const { code, stderr, isKept, output } = await patch(node, operations, at);
  assert.deepEqual([code, isKept], [0, true], output);
  return stderr;
}

containerTest("nodes undo a wrong address, gateway and VLAN, and name the cause", async () => {
  cluster = await ContainerCluster.create({ masters: 3, kubernetes: false });
  const [first, second, third] = NODES;
  const vlans = [{ vlanId: 100, ...staticAddress(`${third}/24`) }];
  await Promise.all([
    assertRolledBack(first, eth0(staticAddress("10.0.9.15/24")), /host that sent the change/),
    assertRolledBack(second, eth0(staticAddress(`${second}/24`, "10.0.2.99")), /gateway/),
    // If the kernel of the host has no VLANs, the node loses its address all the same.
    assertRolledBack(third, eth0({ dhcp: false, vlans }), /gateway/),
  ]);
  for (const node of NODES) assert.equal(await cluster.boots(node), 1);
}, { ...NEEDS, size: "every", startsMachine: true });

containerTest("nodes keep a valid address and gateway, and talosctl follows", async () => {
  const [first, second] = NODES;
  const [moved] = await Promise.all([
    assertKept(first, eth0(staticAddress("10.0.2.115/24"))),
    // The resolver is another address of the router.
    assertKept(second, eth0(staticAddress(`${second}/24`, "10.0.2.3"))),
  ]);
  assert.match(moved, /the node is now reachable at 10\.0\.2\.115/);
  await assertKept(first, eth0(staticAddress(`${first}/24`)), "10.0.2.115");
}, NEEDS);

containerTest("a rollout is undone when its second node rolls back", async () => {
  // The first node is the endpoint. The calls to the others come from it, and not from the user.
  const rule = {
    portSelector: { protocol: "tcp", ports: ["50000"] },
    ingress: [{ subnet: `${GATEWAY}/32` }],
  };
  const change = JSON.stringify({ machine: { network: { firewall: { rules: [rule] } } } });
  const [first, , third] = NODES;
  const before = await Promise.all([first, third].map(saved));
  const args = ["-e", first, "-n", `${first},${third}`, "patch", "mc", "-p", change, "-o", "json"];
  const { code, stdout, stderr } = await cluster.inNetwork(...cluster.user.commandLine(args));
  assert.equal(code, 1, stderr);
  assert.match(stderr, /\nUndone: .*\n$/);
  const states = JSON.parse(stdout).steps.map(({ state }: { state: string }) => state);
  assert.deepEqual(states, ["undone", "failed"]);
  assert.deepEqual(await Promise.all([first, third].map(saved)), before);
}, NEEDS);

containerTest("config-history lists, compares and restores configurations", async () => {
  const node = NODES[1];
  const history = (...args: string[]) => cluster.talosctl(node, "config-history", ...args);
  assert.match(await history(), / 1 +- +boot +kept.*\n.* 2 .* rolledBack +machine\.network\.int/);
  assert.match(await history("diff", "1", "2"), /^\+.*gateway: 10\.0\.2\.99$/m);
  await history("restore", "1");
  assert.equal(await saved(node), await Deno.readTextFile(cluster.configFile(node)));
}, NEEDS);

/** Waits until the last change of a node has its verdict, and returns it. */
async function lastChange(node: string) {
  let last = { number: "", state: "", detail: "" };
  await eventually(async () => {
    const objects = await cluster.talosctl(node, "config-history", "-o", "json");
    last = JSON.parse(objects.slice(objects.lastIndexOf("\n{") + 1));
    assert.match(last.state, /^(kept|rolledBack)$/);
  }, LIMIT_MS);
  return last;
}

/** Sends a patch as a client of 0.9 does, which makes no further call. */
function send(node: string, operations: PatchOperation[], mode = "no-reboot") {
  const text = JSON.stringify(operations);
  return talosctl(node, "patch", "machineconfig", "--wait=false", "-m", mode, "-p", text);
}

containerTest("a node that is killed during a trial returns to its old configuration", async () => {
  const node = NODES[1];
  const before = await saved(node);
  assert.equal((await send(node, eth0(staticAddress("10.0.9.16/24")))).code, 0);
  await cluster.kill(node);
  await cluster.start(node);
  assert.match((await lastChange(node)).detail, /after a power failure/);
  assert.equal(await saved(node), before);
}, NEEDS);

/** Kills a node at a random moment of a valid change. Returns what became of the change. */
async function killDuringChange(node: string, round: number): Promise<string> {
  const before = await saved(node);
  const { number } = await lastChange(node);
  const operations: PatchOperation[] = [
    { op: "add", path: "/machine/network/hostname", value: `round-${round}` },
  ];
  const reboots = round % 3 === 2;
  const sent = send(node, operations, reboots ? "reboot" : "no-reboot");
  // The first write of a change starts the random time, which is often very short.
  const watcher = Deno.watchFs(cluster.path(node, "state"), { recursive: false });
  for await (const { paths } of watcher) if (/\/(\.tmp|changes)/.test(paths.join())) break;
  await sleep(Math.random() ** 3 * (reboots ? 20_000 : 5_000));
  await cluster.kill(node);
  const isAccepted = (await sent).code === 0;
  await cluster.start(node);
  const last = await lastChange(node);
  const state = last.number === number && !isAccepted ? "not received" : last.state;
  assert.equal(await saved(node), state === "kept" ? applyPatch(before, operations) : before);
  if (state === "rolledBack") assert.match(last.detail, /after a power failure/);
  return state;
}

containerTest("nodes killed at 21 random moments boot with an intact configuration", async () => {
  const rounds = (node: string) =>
    Array.fromAsync({ length: 7 }, (_, round) => killDuringChange(node, round));
  const states = (await Promise.all(NODES.map(rounds))).join();
  say(states);
  assert.match(states, /rolledBack/);
}, LONG);

containerTest("a node reboots again to undo a wrong address that came with a reboot", async () => {
  const node = NODES[0];
  const before = await saved(node);
  const boots = await cluster.boots(node);
  assert.equal((await send(node, eth0(staticAddress("10.0.9.15/24")), "reboot")).code, 0);
  await eventually(async () => assert.equal(await cluster.boots(node), boots + 2));
  assert.match((await lastChange(node)).detail, /no default gateway is responding/);
  assert.equal(await saved(node), before);
}, LONG);
