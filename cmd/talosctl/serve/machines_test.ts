import assert from "node:assert/strict";
import { type Answer, Machines } from "./machines.ts";

const MAC = "52:54:00:00:00:01";
const CARD = "52:54:00:00:00:02";
const IP = "10.0.0.5";
const WAITING = { macs: [MAC, CARD], disks: ["/dev/sda 12 GB"] };

function setUp(any = false) {
  const lines: string[] = [];
  const clock = { ms: 0 };
  const named = new Map([[MAC, { host: "one", ip: IP, address: IP }]]);
  const machines = new Machines(named, any, (...row) => lines.push(row.join(" ")), () => clock.ms);
  const poll = (answers: Record<string, Answer>) =>
    machines.poll(async (address) => answers[address] ?? assert.fail());
  return { machines, lines, clock, poll };
}

Deno.test("Machines lists a machine that is not named once", () => {
  const { machines, lines } = setUp();
  assert.deepEqual([MAC, CARD, CARD].map((mac) => machines.admits(mac)), [true, false, false]);
  assert.equal(lines.length, 1);
});

Deno.test("Machines refuses a node that was installed before, also while it reboots", async () => {
  const { machines, poll } = setUp();
  await poll({ [IP]: "configured" });
  await poll({});
  assert.equal(machines.admits(MAC), false);
});

Deno.test("Machines refuses all cards of a machine that has pulled the installer", async () => {
  const { machines, lines, poll } = setUp(true);
  await poll({ [IP]: WAITING });
  assert.deepEqual(lines, [
    `${MAC} one ${IP} waiting /dev/sda 12 GB; run "talosctl sync --new one"`,
  ]);
  machines.pullsInstaller("10.0.0.6");
  assert.ok(machines.admits(CARD));
  machines.pullsInstaller(IP);
  await poll({ [IP]: WAITING });
  for (let forged = 0; forged < 600; forged++) machines.show(`${forged}`, "offered");
  assert.deepEqual([machines.admits(MAC), machines.admits(CARD)], [false, false]);
});

Deno.test("Machines suggests HOST@ADDRESS when a machine is not at its listed address", async () => {
  const { machines, lines, poll } = setUp();
  await poll({ [IP]: { macs: [CARD], disks: [] } });
  machines.locate(MAC, "10.0.0.9");
  await poll({ "10.0.0.9": WAITING });
  assert.equal(lines.length, 1);
  assert.match(lines[0]!, /the machine is at 10.0.0.9, but topf.yaml lists 10.0.0.5/);
  assert.match(lines[0]!, /"talosctl sync --new one@10.0.0.9"/);
});

Deno.test("Machines says once that a machine is stuck", async () => {
  const { machines, lines, clock, poll } = setUp();
  machines.show(MAC, "offered");
  for (const [ms, count] of [[60_000, 1], [130_000, 2], [200_000, 2]] as const) {
    clock.ms = ms;
    await poll({});
    assert.equal(lines.length, count);
  }
  assert.match(lines[1]!, /Secure Boot/);
});
