/** A node does only what the `talosctl` of Talos 1.12 asks for. All addresses are on loopback. */
import assert from "node:assert/strict";
import { testUnless } from "$ffi/testing/skip.ts";
import { until } from "$lib/grpc/testing.ts";
import { testConfig, withRebootChange } from "../../cmd/machined/testing.ts";
import { lacksNodes, startNodes } from "./talos_client.ts";

const missing = await lacksNodes();

const { text: FIRST } = await testConfig();
const LIVE = FIRST.replace(/clusterName: test.*/, "clusterName: other");
const NEEDS_REBOOT = withRebootChange(FIRST);
const UNSUPPORTED = "---\napiVersion: v1alpha1\nkind: SideroLinkConfig\n";
const UNCHANGED = { running: FIRST, saved: FIRST, done: [] };
const RENAME = '{"cluster":{"clusterName":"other"}}';
const IMAGE = "--image registry.invalid/installer:v2.0.0";

/** A command for the node behind the endpoint. */
interface Case {
  readonly command: string;
  readonly file?: string;
  /** How the node differs afterwards. Default: not at all. */
  readonly effect?: { running?: string; saved?: string; done?: string[] };
  readonly prints?: RegExp;
  /** The command fails with this text. */
  readonly error?: RegExp;
}

const CASES: readonly Case[] = [
  // With --wait, the default, the client sends the header `node`. Without it, it sends `nodes`.
  { command: "reset", effect: { done: ["reset system disk"] } },
  { command: "reset --wipe-mode system-disk", effect: { done: ["reset system disk"] } },
  { command: "reset --system-labels-to-wipe STATE", effect: { done: ["reset STATE"] } },
  { command: "reset --wipe-mode user-disks", error: /value 2 of field 5 \(mode\)/ },
  { command: "reset --user-disks-to-wipe /dev/sdb", error: /field 4 of machine.ResetRequest/ },
  {
    command: "reset --wait=false --wipe-mode user-disks --user-disks-to-wipe /dev/sdb",
    error: /field 4 of machine.ResetRequest, value 2 of field 5/,
  },
  { command: "shutdown", effect: { done: ["shutdown"] } },
  { command: "shutdown --force", effect: { done: ["shutdown"] } },
  { command: "reboot --wait=false", effect: { done: ["reboot"] } },
  { command: "reboot --wait=false --mode powercycle", effect: { done: ["reboot"] } },
  { command: `upgrade --wait=false ${IMAGE}`, effect: { done: ["upgrade, preserve true"] } },
  {
    command: `upgrade --wait=false --stage --reboot-mode powercycle ${IMAGE}`,
    effect: { done: ["staged upgrade, preserve true"] },
  },
  { command: "apply-config --dry-run", file: NEEDS_REBOOT, prints: /with a reboot.*hostname: x/s },
  { command: "apply-config --dry-run --mode no-reboot", file: LIVE, prints: /clusterName: other/ },
  { command: "apply-config --dry-run --mode try", file: `${LIVE}x-a: b\n`, prints: /key "x-a"/ },
  { command: "apply-config", file: LIVE, effect: { running: LIVE, saved: LIVE } },
  {
    command: "apply-config",
    file: NEEDS_REBOOT,
    effect: { saved: NEEDS_REBOOT, done: ["reboot"] },
  },
  { command: "apply-config --mode reboot", file: LIVE, effect: { saved: LIVE, done: ["reboot"] } },
  { command: "apply-config --mode staged", file: LIVE, effect: { saved: LIVE } },
  { command: "apply-config --mode no-reboot", file: LIVE, effect: { running: LIVE, saved: LIVE } },
  { command: "apply-config --mode no-reboot", file: NEEDS_REBOOT, error: /immediate mode/ },
  { command: "apply-config --mode try", file: NEEDS_REBOOT, error: /without a reboot/ },
  { command: "apply-config", file: LIVE + UNSUPPORTED, error: /"SideroLinkConfig" is not/ },
  { command: "meta write 10 value", error: /Unimplemented/ },
  { command: "wipe disk sdb", error: /Unimplemented/ },
  { command: "etcd remove-member 1", error: /Unimplemented/ },
  { command: `patch mc --patch ${RENAME} --dry-run`, prints: /\+ +clusterName: other/ },
];

for (const { command, file, effect, prints, error } of CASES) {
  const changes = Object.keys(effect ?? {}).map((key) => key === "done" ? effect?.done : key);
  const result = error ? "is refused" : `has the effect: ${changes.join(", ") || "none"}`;
  testUnless(missing, `talosctl 1.12: ${command} ${result}`, async () => {
    await using nodes = await startNodes(FIRST);
    const { ok, output } = await nodes.talosctl(`${command} --nodes 127.0.0.2`, file);
    assert.equal(ok, error === undefined, output);
    const expected = error ?? prints;
    if (expected) assert.match(output, expected);
    assert.deepEqual(await nodes.other.state(), { ...UNCHANGED, ...effect });
    assert.deepEqual(await nodes.endpoint.state(), UNCHANGED);
  });
}

testUnless(missing, "talosctl 1.12: a reset of an unused address erases no node", async () => {
  await using nodes = await startNodes(FIRST);
  const { ok, output } = await nodes.talosctl("reset --nodes 127.0.0.9 --timeout 2s");
  assert.ok(!ok, output);
  assert.deepEqual([nodes.endpoint.done, nodes.other.done], [[], []]);
});

testUnless(missing, "talosctl 1.12: the node rolls back apply-config --mode try", async () => {
  await using nodes = await startNodes(FIRST);
  const { running } = nodes.other.config;
  const first = running.value;
  const seen = running.watch(AbortSignal.timeout(60_000));
  await seen.next();
  const tried = seen.next();
  const command = "apply-config --mode try --timeout 1s --nodes 127.0.0.2";
  assert.match((await nodes.talosctl(command, LIVE)).output, /rolled back after 1s/);
  assert.equal((await tried).value?.text, LIVE);
  await seen.return();
  await until("rolled back", () => running.value?.text === first?.text);
  assert.deepEqual(await nodes.other.state(), UNCHANGED);
});

testUnless(
  missing,
  "talosctl 1.12: maintenance mode serves dry runs and refuses an unknown document",
  async () => {
    await using nodes = await startNodes(FIRST);
    const command = `apply-config --insecure --nodes ${nodes.blankAddress}`;
    assert.match((await nodes.talosctl(`${command} --dry-run`, FIRST)).output, /^Dry run/m);
    assert.match((await nodes.talosctl(`${command} --mode try`, FIRST)).output, /InvalidArgument/);
    assert.match((await nodes.talosctl(command, FIRST + UNSUPPORTED)).output, /is not supported/);
    assert.deepEqual(await nodes.blank.state(), { running: undefined, saved: "", done: [] });
    assert.ok((await nodes.talosctl(command, FIRST)).ok);
    assert.deepEqual(await nodes.blank.state(), UNCHANGED);
  },
);
