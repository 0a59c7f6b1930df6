import assert from "node:assert/strict";
import { cardAddress, DEFAULT_NETWORK, planNetwork } from "./network.ts";
import {
  additionalSans,
  addressArgument,
  endpoints,
  machineNetwork,
  networkState,
  nextStage,
  overloadWarning,
  planNodes,
  startSteps,
} from "./plan.ts";
import type { NodeState } from "./state.ts";

const SIZES = { name: "c", cpus: 2, memoryMib: 2048, diskMib: 4096, initNode: false };
const NETWORK = planNetwork(DEFAULT_NETWORK);
const loopback = (index: number) => `127.0.0.${index + 1}`;

Deno.test("planNodes() returns control planes first and gives each machine its own addresses", () => {
  const nodes = planNodes({ ...SIZES, masters: 3, workers: 1 }, NETWORK, loopback);
  assert.deepEqual(nodes.map(({ name, type, address, ip }) => [name, type, address, ip]), [
    ["c-master-1", "controlplane", "127.0.0.1", "10.0.2.15"],
    ["c-master-2", "controlplane", "127.0.0.2", "10.0.2.16"],
    ["c-master-3", "controlplane", "127.0.0.3", "10.0.2.17"],
    ["c-worker-1", "join", "127.0.0.4", "10.0.2.18"],
  ]);
  assert.equal(new Set(nodes.map(({ uuid }) => uuid)).size, 4);
  assert.equal(new Set(nodes.map(cardAddress)).size, 4);
  assert.equal(cardAddress(nodes[0]!), "52:54:0a:00:02:0f");
  assert.deepEqual([nodes[3]?.memoryBytes, nodes[3]?.cpus], [2 ** 31, 2]);
});

Deno.test("planNodes() makes only the first control plane an init node", () => {
  const nodes = planNodes({ ...SIZES, masters: 2, workers: 1, initNode: true }, NETWORK, loopback);
  assert.deepEqual(nodes.map(({ type }) => type), ["init", "controlplane", "join"]);
});

Deno.test("addressArgument() and endpoints() use addresses of the cluster network only for several machines", () => {
  const alone = planNodes({ ...SIZES, masters: 1, workers: 0 }, NETWORK, loopback);
  assert.deepEqual(addressArgument(alone[0]!, NETWORK, alone), []);
  assert.deepEqual(additionalSans(alone[0]!, alone), ["127.0.0.1"]);
  assert.deepEqual(endpoints(alone, NETWORK, undefined), {
    inside: "https://127.0.0.1:6443",
    outside: "https://127.0.0.1:6443",
  });
  const two = planNodes({ ...SIZES, masters: 1, workers: 1 }, NETWORK, loopback);
  assert.deepEqual(addressArgument(two[1]!, NETWORK, two), [
    "ip=10.0.2.16::10.0.2.2:255.255.255.0:c-worker-1::off:10.0.2.3",
  ]);
  assert.deepEqual(endpoints(two, NETWORK, 7443), {
    inside: "https://10.0.2.2:7443",
    outside: "https://127.0.0.1:7443",
  });
  assert.deepEqual(endpoints(two, NETWORK, undefined), {
    inside: "https://10.0.2.15:6443",
    outside: "https://127.0.0.1:6443",
  });
  assert.equal(networkState("c", NETWORK, two).name, "c");
});

Deno.test("additionalSans() has the addresses of all control planes, or only a worker's own", () => {
  const nodes = planNodes(
    { ...SIZES, masters: 2, workers: 1 },
    NETWORK,
    (index) => `127.0.0.${index + 5}`,
  );
  assert.deepEqual(additionalSans(nodes[1]!, nodes), ["127.0.0.1", "127.0.0.5", "127.0.0.6"]);
  assert.deepEqual(additionalSans(nodes[2]!, nodes), ["127.0.0.7"]);
});

const NODES = planNodes({ ...SIZES, masters: 3, workers: 2 }, NETWORK, loopback);
for (
  const [what, emulated, hostCpus, want] of [
    ["starts control planes one by one, then workers, on a small host", true, 2, [1, 1, 1, 2]],
    ["starts control planes one by one if the host lacks only one CPU", true, 9, [
      1,
      1,
      1,
      2,
    ]],
    ["starts all machines together if the host has a CPU for each vCPU", true, 10, [5]],
    ["starts all machines together when they are not emulated", false, 2, [5]],
  ] as const
) {
  Deno.test(`nextStage() ${what}`, () => {
    const sizes: number[] = [];
    const started: NodeState[] = [];
    let stage = nextStage(NODES, NODES, { emulated, hostCpus });
    while (stage !== undefined) {
      sizes.push(stage.length);
      started.push(...stage);
      stage = nextStage(NODES, NODES.slice(started.length), { emulated, hostCpus });
    }
    assert.deepEqual(sizes, want);
    assert.deepEqual(started, NODES);
  });
}

for (
  const [what, emulated, missing, want] of [
    ["starts all machines of a complete cluster at once", true, 0, [5]],
    ["resumes the existing machines before it starts the missing emulated ones", true, 3, [
      2,
      3,
      5,
    ]],
    ["starts the missing machines at once when they are not emulated", false, 3, [5]],
    ["starts with the first machine if none was started yet", true, 5, [1, 2, 3, 5]],
  ] as const
) {
  Deno.test(`startSteps() ${what}`, () => {
    const steps = startSteps(NODES, NODES.slice(5 - missing), { emulated, hostCpus: 2 });
    assert.deepEqual(steps, want.map((count) => NODES.slice(0, count)));
  });
}

Deno.test("overloadWarning() warns only about several control planes with less than a CPU each", () => {
  assert.match(
    overloadWarning(3, 2) ?? "",
    /3 emulated control plane nodes .* host has 2.*--masters 1/,
  );
  assert.equal(overloadWarning(3, 3), undefined);
  assert.equal(overloadWarning(1, 1), undefined);
});

const CUSTOM_NETWORK = { cidr: "172.20.7.9/22", mtu: 1400, nameservers: [], useVip: true };

Deno.test("planNodes(), addressArgument(), endpoints() and networkState() use a custom network", () => {
  const network = planNetwork(CUSTOM_NETWORK);
  const nodes = planNodes({ ...SIZES, masters: 1, workers: 1 }, network, loopback);
  assert.deepEqual(nodes.map(({ ip }) => ip), ["172.20.4.15", "172.20.4.16"]);
  assert.deepEqual(addressArgument(nodes[1]!, network, nodes), [
    "ip=172.20.4.16::172.20.4.2:255.255.252.0:c-worker-1::off:172.20.4.3",
  ]);
  assert.deepEqual(endpoints(nodes, network, 7443), {
    inside: "https://172.20.4.50:6443",
    outside: "https://127.0.0.1:7443",
  });
  const { cidr, gateway, mtu } = networkState("c", network, nodes);
  assert.deepEqual([cidr, gateway, mtu], ["172.20.4.0/22", "172.20.4.2", 1400]);
});

Deno.test("machineNetwork() uses DHCP for a single machine", () => {
  const network = planNetwork(CUSTOM_NETWORK);
  const alone = planNodes({ ...SIZES, masters: 1, workers: 0 }, network, loopback);
  assert.deepEqual(machineNetwork(alone[0]!, network, alone).interfaces, [
    { interface: "eth0", mtu: 0, dhcp: true, vip: { ip: "172.20.4.50" } },
  ]);
  assert.deepEqual(machineNetwork(alone[0]!, NETWORK, alone), { hostname: "c-master-1" });
});
