import assert from "node:assert/strict";
import { firewallOf, type MachineConfig } from "$lib/config/mod.ts";
import { type PublishedPort, PublishedPort_Kind as Kind } from "$proto/cluster/cluster_pb.ts";
import { testPort, withFirewall } from "../testing/ports.ts";
import { testState } from "$lib/rollout/testing.ts";
import type { Change } from "./change.ts";
import { checkPortAccess, whoLosesAccess } from "./port_access.ts";
import { runCheck } from "./testing.ts";

const OPEN = withFirewall("accept");
const block = (...rules: string[]) => withFirewall("block", ...rules);

const CASES: readonly [before: MachineConfig, after: MachineConfig, who: string | undefined][] = [
  [OPEN, block(), "all hosts"],
  [OPEN, block("80 10.0.0.0/24"), "all hosts outside 10.0.0.0/24"],
  [OPEN, block("80 0.0.0.0/0"), undefined],
  [OPEN, block("80 0.0.0.0/1 128.0.0.0/1"), undefined],
  [OPEN, block("80 0.0.0.0/0-10.0.0.1/32"), "hosts in 10.0.0.1/32"],
  [OPEN, withFirewall("accept", "81 10.0.0.0/24"), undefined],
  [
    OPEN,
    withFirewall("accept", "80 10.0.0.0/8", "80 10.1.0.0/16"),
    "all hosts outside 10.1.0.0/16",
  ],
  [block("80 10.0.0.0/24"), block(), "hosts in 10.0.0.0/24"],
  [block("80 10.0.0.0/24"), block("80 10.0.0.0/8"), undefined],
  [block("80 10.0.0.0/24 10.9.0.0/24"), block("80 10.0.0.0/24"), "hosts in 10.9.0.0/24"],
  [block("80 10.0.0.0/8"), block("80 10.0.0.0/24"), "hosts in 10.0.0.0/8 outside 10.0.0.0/24"],
  [block(), block("81 10.0.0.0/24"), undefined],
];

function who(before: MachineConfig, after: MachineConfig, withIpv6 = false) {
  const change = { before: firewallOf(before.machine), after: firewallOf(after.machine) };
  return whoLosesAccess(change, { protocol: "tcp", port: 80 }, withIpv6);
}

Deno.test("whoLosesAccess() names the hosts that only the old firewall admits", () => {
  assert.deepEqual(CASES.map(([before, after]) => who(before, after)), CASES.map((row) => row[2]));
  assert.equal(who(OPEN, block("80 0.0.0.0/0"), true), "all hosts outside 0.0.0.0/0");
});

async function warnings(ports: PublishedPort[], after: MachineConfig) {
  const nodes = ["w1", "w2"].map((name) => ({ state: testState(name), before: OPEN, after }));
  const calls = { ports: () => Promise.resolve({ ports, omitted: 0 }) };
  return (await runCheck(checkPortAccess, nodes, { calls })).warnings;
}

Deno.test("checkPortAccess() names each port once, with the nodes on which it is open", async () => {
  const ports = [
    testPort(),
    testPort({ protocol: "udp" }),
    testPort({ kind: Kind.HOST_PORT, owner: "Pod a/b", port: 81, local: true, nodes: ["w2"] }),
    testPort({ port: 30443 }),
  ];
  assert.deepEqual(await warnings(ports, block("30080 10.0.0.0/24", "30443 0.0.0.0/0")), [
    "all hosts outside 10.0.0.0/24 will lose access to TCP node port 30080 (Service shop/web) " +
    "on w1, w2",
    "all hosts will lose access to UDP node port 30080 (Service shop/web) on w1, w2",
    "all hosts will lose access to TCP host port 81 (Pod a/b) on w2",
  ]);
});

Deno.test("checkPortAccess() does not read the ports if no firewall changes", async () => {
  const nodes = [{ state: testState("w1"), before: block(), after: block() }];
  assert.deepEqual((await runCheck(checkPortAccess, nodes)).warnings, []);
});

const ALL_OPEN: Change["openPorts"] = (_from, targets) => Promise.resolve([...targets]);

/** Runs the check for a new firewall on `w1`, whose Node has an address. */
function changeFirewall(
  ports: PublishedPort[],
  { before = OPEN, after = block(), openPorts = ALL_OPEN } = {},
) {
  const { listed, ...rest } = testState("w1");
  const state = { ...rest, listed: listed && { ...listed, address: rest.node } };
  const calls = { ports: () => Promise.resolve({ ports, omitted: 0 }) };
  return runCheck(checkPortAccess, [{ state, before, after }], { calls, openPorts });
}

Deno.test("checkPortAccess() refuses to close a working port, even among many others", async () => {
  const ports = Array.from({ length: 25 }, (_, index) => testPort({ port: 30_000 + index }));
  const { refusals } = await changeFirewall(ports, { after: withFirewall("accept", "30024") });
  assert.match(refusals.join(), /reachable at 10\.0\.0\.1:30024 \(w1\)\n.* allow 30024 in a TCP/);
});

Deno.test("checkPortAccess() refuses to close a working port whose pod has crashed", async () => {
  assert.equal((await changeFirewall([testPort({ crashedOn: ["w1"] })])).refusals.length, 1);
});

Deno.test("checkPortAccess() refuses nothing unless a working port closes to all", async () => {
  const results = await Promise.all([
    changeFirewall([testPort()], { openPorts: () => Promise.resolve([]) }),
    changeFirewall([testPort()], { after: block("30080 192.168.1.0/24") }),
    changeFirewall([testPort()], { before: block("81 0.0.0.0/0") }),
    changeFirewall([testPort({ balancerPort: 443 })], { after: block("443 0.0.0.0/0") }),
    changeFirewall([testPort({ ready: false })]),
    changeFirewall([testPort({ local: true, nodes: ["w2"] })]),
    changeFirewall([testPort({ protocol: "udp" })]),
  ]);
  assert.deepEqual(results.flatMap(({ refusals }) => refusals), []);
});

Deno.test("checkPortAccess() only warns when the node cannot test its ports", async () => {
  const openPorts = () => Promise.reject(new Error("no route"));
  const { warnings, refusals } = await changeFirewall([testPort()], { openPorts });
  assert.match(warnings.join(), /will lose access.*cannot check whether .* on w1 .*no route/);
  assert.deepEqual(refusals, []);
});
