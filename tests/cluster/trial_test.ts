/**
 * Tests that nodes undo changes that cut them off, and survive a power failure during a change. Each
 * of the three nodes has its own cases, so that their trials run at the same time.
 */
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { applyPatch, type PatchOperation } from "$lib/config/mod.ts";
import { lacksLinks } from "../../cmd/networkd/_namespaces.ts";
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

/** Patches a node without any flag. Returns the result, and whether the node has saved the patch. */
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
    lacksLinks("vlan") ?? assertRolledBack(third, eth0({ dhcp: false, vlans }), /gateway/),
  ]);
  for (const node of NODES) assert.equal(await cluster.boots(node), 1);
}, { ...NEEDS, size: "every", startsMachine: true });

containerTest("nodes keep a valid address, gateway and VLAN, and talosctl follows", async () => {
  const [first, second, third] = NODES;
  const vlans = [{ vlanId: 100, cidr: "10.0.100.17/24" }];
  const [moved] = await Promise.all([
    assertKept(first, eth0(staticAddress("10.0.2.115/24"))),
    // The resolver is another address of the router.
    assertKept(second, eth0(staticAddress(`${second}/24`, "10.0.2.3"))),
    lacksLinks("vlan") ?? assertKept(third, eth0({ ...staticAddress(`${third}/24`), vlans })),
  ]);
  assert.match(moved, /the node answers at 10\.0\.2\.115/);
  await assertKept(first, eth0(staticAddress(`${first}/24`)), "10.0.2.115");
}, NEEDS);

containerTest("config-history lists, compares and restores configurations", async () => {
  const node = NODES[1];
  const history = (...args: string[]) => cluster.talosctl(node, "config-history", ...args);
  assert.match(await history(), / 1 +- +boot +kept.*\n.* 2 .* rolledBack +machine\.network\.int/);
  assert.match(await history("diff", "1", "2"), /^\+.*gateway: 10\.0\.2\.99$/m);
  await history("restore", "1");
  assert.equal(await saved(node), await Deno.readTextFile(cluster.configFile(node)));
}, NEEDS);

/** Kills a node at a random moment of a change, and checks what it runs and says afterwards. */
async function killDuringChange(node: string, round: number, withinMs: number): Promise<string> {
  const before = await saved(node);
  const next = applyPatch(before, [
    { op: "add", path: "/machine/network/hostname", value: `round-${round}` },
  ]);
  const file = await cluster.user.file(`${node}.yaml`, next);
  const mode = round % 3 === 2 ? "reboot" : "auto";
  await cluster.talosctl(node, "apply-config", "--wait=false", "-m", mode, "-f", file);
  await sleep(Math.random() * withinMs * (mode === "reboot" ? 4 : 1));
  await cluster.kill(node);
  await cluster.start(node);
  let last = { state: "", detail: "" };
  await eventually(async () => {
    last = JSON.parse(await cluster.talosctl(node, "config-history", "-o", "json")).at(-1);
    assert.match(last.state, /^(kept|rolledBack)$/);
  }, LIMIT_MS);
  assert.equal(await saved(node), last.state === "kept" ? next : before);
  if (last.state === "rolledBack") assert.match(last.detail, /after a power failure/);
  return last.state;
}

containerTest("a node that is killed during a trial returns to its old configuration", async () => {
  assert.equal(await killDuringChange(NODES[1], 0, 0), "rolledBack");
}, NEEDS);

containerTest("nodes that are killed at 21 random moments run a whole configuration", async () => {
  const states = await Promise.all(
    NODES.map((node) =>
      Array.fromAsync({ length: 7 }, (_, round) => killDuringChange(node, round, 4_000))
    ),
  );
  assert.ok(states.some((some) => some.includes("rolledBack")));
}, LONG);
