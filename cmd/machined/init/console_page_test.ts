import assert from "node:assert/strict";
import { LogStore } from "$lib/service/mod.ts";
import {
  ConsolePage,
  consolePage,
  machineLog,
  machineLogs,
  type NodeSummary,
  Stage,
} from "./console.ts";

const SUMMARY: NodeSummary = {
  hostname: "node-a",
  addresses: ["10.0.2.15", "fe80::1"],
  stage: "running",
  version: "v0.1.0",
  fingerprint: "ab12",
  lastError: undefined,
  problems: [],
  maintenance: false,
};

Deno.test("consolePage() has a row for disks only when one holds Talos", () => {
  const page = (talosDisks: string[]) => consolePage({ ...SUMMARY, talosDisks }).join("\n");
  assert.match(page(["/dev/sda holds Talos"]), /^ {2}disks +\/dev\/sda holds Talos$/m);
  assert.doesNotMatch(page([]), /disks/);
});

Deno.test("machineLog() removes credentials from image references", () => {
  const logs = new LogStore();
  const records: string[] = [];
  machineLog(logs, (text) => void records.push(text))('image "me:word@a.test/b" is invalid');
  assert.match(new TextDecoder().decode(logs.tail("machined")), /image "a\.test\/b" is invalid\n$/);
  assert.deepEqual(records, ['[talos] image "a.test/b" is invalid']);
});

Deno.test("consolePage() shows the name, addresses, stage, version and fingerprint of the node", () => {
  const text = consolePage(SUMMARY).join("\n");
  for (const part of ["node-a", "10.0.2.15, fe80::1", "running", "v0.1.0", "ab12"]) {
    assert.ok(text.includes(part), part);
  }
  assert.ok(!text.includes("last error"));
});

Deno.test("consolePage() removes control characters and limits the width", () => {
  const lines = consolePage({ ...SUMMARY, lastError: `\x1b[2J${"x".repeat(300)}` });
  assert.ok(lines.every((line) => line.length <= 78));
  // deno-lint-ignore no-control-regex
  assert.ok(!/[\x00-\x1f]/.test(lines.join("")));
});

Deno.test("consolePage() shows the first problem with its remedy, and names the others", () => {
  const without = { ...SUMMARY, fingerprint: undefined };
  assert.match(consolePage(without).join("\n"), /no API certificate yet$/m);
  const lines = consolePage({
    ...without,
    problems: [
      { code: "trustd.tokenRejected", subject: "", detail: "10.0.0.1: wrong token" },
      { code: "network.noCarrier", subject: "eth1", detail: "eth1: no connection" },
    ],
  });
  assert.deepEqual(lines.slice(6, -1), [
    "  problem      The control plane is rejecting this node's machine.token",
    "               10.0.0.1: wrong token",
    "  to do        set machine.token to the value that the control plane nodes use",
    "  also         An interface has no link (eth1)",
  ]);
});

Deno.test("consolePage() shows a long error on several lines", () => {
  const lastError =
    'task mountState failed: Cannot mount STATE with XFS: "/dev/vda3" has a damaged log; ' +
    "restart the machine, or reset it";
  const lines = consolePage({ ...SUMMARY, lastError });
  assert.ok(lines.every((line) => line.length <= 78));
  assert.ok(lines.map((line) => line.trim()).join(" ").includes(lastError), lines.join("\n"));
});

Deno.test("consolePage() shows the command that configures a machine in maintenance mode", () => {
  const fingerprint = "1cU2bv/DNyFMVFK1uMrfCnQd/yGKoZwB6hVtN8t2sXY=";
  const waits = { ...SUMMARY, maintenance: true, fingerprint };
  const lines = consolePage({ ...waits, addresses: ["fe80::1", "10.0.2.15"] });
  assert.ok(lines.every((line) => line.length <= 78));
  const command = lines.join("\n").replaceAll(/ \\\n */g, " ");
  assert.ok(
    command.includes(
      "talosctl apply-config --insecure --nodes 10.0.2.15 " +
        `--cert-fingerprint '${fingerprint}' --file controlplane.yaml`,
    ),
    command,
  );
  const early = consolePage({ ...waits, addresses: ["fe80::1"] }).join("\n");
  assert.match(early, /is waiting for an IP address, and then/);
});

Deno.test("ConsolePage.refresh() writes only after a change", () => {
  const written: string[] = [];
  let stage = "boot";
  const page = new ConsolePage({
    summary: () => ({ ...SUMMARY, stage }),
    write: (text) => written.push(text),
  });
  page.refresh();
  page.refresh();
  stage = "running";
  page.refresh();
  assert.equal(written.length, 2);
});

Deno.test("machineLogs() writes the lines of networkd to the kernel log, and those of others in debug mode", () => {
  const records: string[] = [];
  let isDebug = false;
  const logs = machineLogs((text) => records.push(text), () => isDebug);
  logs.append("kubelet", "first");
  logs.append("networkd", "no cable");
  isDebug = true;
  logs.append("kubelet", "second");
  // These lines are in the kernel log already.
  logs.append("machined", "third");
  assert.deepEqual(records, ["[networkd] no cable", "[kubelet] second"]);
  assert.equal(new TextDecoder().decode(logs.tail("kubelet")), "first\nsecond\n");
});

Deno.test("machineLogs() limits how many lines of networkd it writes to the kernel log per minute", () => {
  const records: string[] = [];
  let nowMs = 0;
  const logs = machineLogs((text) => records.push(text), () => false, () => nowMs);
  for (let line = 0; line < 1_000; line++) logs.append("networkd", `line ${line}`);
  assert.equal(records.length, 101);
  assert.match(records.at(-1)!, /talosctl logs networkd/);
  nowMs += 60_000;
  logs.append("networkd", "no cable");
  assert.equal(records.at(-1), "[networkd] no cable");
});

Deno.test("Stage forgets an error when its sequence is tried again", () => {
  const stage = new Stage();
  stage.follow({
    kind: "sequence",
    name: "bootstrap",
    action: "STOP",
    error: new Error("damaged"),
  });
  stage.follow({ kind: "sequence", name: "upgrade", action: "START" });
  assert.equal(stage.lastError, "damaged");
  stage.follow({ kind: "sequence", name: "bootstrap", action: "START" });
  assert.equal(stage.lastError, undefined);
});
