/**
 * Tests live configuration changes that need a VM with its own clock and kernel. All tests share
 * one boot.
 */
// @size long
import assert from "node:assert/strict";
import { createSecrets, parseConfig } from "$lib/config/mod.ts";
import { changeAndUndo } from "../cluster/live_changes.ts";
import { liveFields, type Probe } from "../cluster/live_fields.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { BOOT_MS, EVENT_MS, type Node, startNode } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

const LONG = { size: "long" } as const;

const all = new AsyncDisposableStack();
let node: Node;
let user: Talosctl;

Deno.test.afterAll(() => all.disposeAsync());

bootTest("a machine boots with a generated configuration", async () => {
  node = all.use(await startNode());
  await node.ready();
  await node.vm.until(BOOTED, BOOT_MS);
  user = all.use(await Talosctl.administrator(node));
}, { ...LONG, startsMachine: true });

bootTest("a machine applies and undoes its time settings and sysctls", async () => {
  const base = parseConfig(node.identity.config).config!;
  const next = await createSecrets({ now: new Date() });
  const probe: Partial<Probe> = {
    talosctl: (...args) => user.print(args),
    read: (path) => user.print(["read", path]),
    console: () => node.vm.console(),
  };
  await changeAndUndo(probe as Probe, {
    base,
    rows: liveFields(base, { next, other: next, server: "" }).filter(({ on }) => on === "machine"),
    apply: async (text) => await user.print(["apply-config", "-f", await user.file("next", text)]),
    limitMs: EVENT_MS,
  });
}, LONG);

bootTest("a machine rolls back a move to the wrong VLAN, and keeps an extra VLAN", async () => {
  const setEth0 = (settings: object) => {
    const value = [{ interface: "eth0", ...settings }];
    const patch = [{ op: "add", path: "/machine/network/interfaces", value }];
    return user.run(["patch", "machineconfig", "-p", JSON.stringify(patch)]);
  };
  const routes = [{ network: "0.0.0.0/0", gateway: "10.0.2.2" }];
  const wrong = await setEth0({
    dhcp: false,
    vlans: [{ vlanId: 100, cidr: "10.0.2.15/24", routes }],
  });
  assert.match(wrong.stderr, /the change was rolled back: no default gateway is responding/);
  const valid = await setEth0({ dhcp: true, vlans: [{ vlanId: 100, cidr: "10.0.100.15/24" }] });
  assert.equal(valid.code, 0, valid.stderr);
  assert.match(await user.print(["get", "addresses"]), /eth0\.100\/10\.0\.100\.15\/24/);
}, LONG);
