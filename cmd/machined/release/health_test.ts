import assert from "node:assert/strict";
import type { KubeClient } from "$lib/kube/mod.ts";
import type { ServiceStatus } from "$lib/service/mod.ts";
import { type HealthDeps, healthyParts, missingFrom, reachesGateway } from "./health.ts";
import type { UpgradeRecord } from "./slots.ts";

const SIGNAL = new AbortController().signal;
const RECORD: UpgradeRecord = {
  version: "v2",
  slot: "b",
  from: "v1",
  state: "trying",
  services: ["kubelet"],
  node: "a",
};

function fakeDeps(
  services: Record<string, boolean>,
  ready?: "True" | "False",
  gateway = false,
): HealthDeps {
  const status = (id: string, up: boolean): ServiceStatus => ({
    id,
    up,
    state: up ? "Running" : "Waiting",
    events: up ? [] : [{ state: "Waiting", message: "exited with code 1", atMs: 0 }],
    health: { unknown: !up, healthy: up, lastMessage: "", lastChangeMs: 0 },
  });
  return {
    reachesGateway: () => Promise.resolve(gateway),
    services: { list: () => Object.entries(services).map(([id, up]) => status(id, up)) },
    ownKube() {
      if (ready === undefined) return Promise.reject(new Error("no answer"));
      const node = { status: { conditions: [{ type: "Ready", status: ready }] } };
      const kube = { find: () => Promise.resolve(node) } as unknown as KubeClient;
      return Promise.resolve({ kube, node: "a", [Symbol.dispose]() {} });
    },
  };
}

for (
  const { name, deps, record, want } of [
    {
      name: "requires neither a cluster nor trustd if they were not healthy before",
      deps: fakeDeps({ apid: true, kubelet: false, etcd: false, trustd: false }),
      record: undefined,
      want: [],
    },
    {
      name: "reports a system service that is not up",
      deps: fakeDeps({ apid: false, kubelet: false }),
      record: undefined,
      want: ["service apid is Waiting (exited with code 1)"],
    },
    {
      name: "requires the cluster services and the node that were healthy before",
      deps: fakeDeps({ apid: true, kubelet: false, etcd: false }, "False"),
      record: RECORD,
      want: ["service kubelet is Waiting (exited with code 1)", 'node "a" is not Ready'],
    },
    {
      name: "returns nothing when the cluster services and the node are healthy again",
      deps: fakeDeps({ apid: true, kubelet: true, etcd: false }, "True"),
      record: RECORD,
      want: [],
    },
    {
      name: "reports that the gateway does not respond, although all services are up",
      deps: fakeDeps({ apid: true, kubelet: true }, "True"),
      record: { ...RECORD, gateway: true },
      want: ["no default gateway responds"],
    },
    {
      name: "reports that Kubernetes does not respond, and a missing service",
      deps: fakeDeps({ apid: true, kubelet: true }),
      record: { ...RECORD, services: ["etcd"] },
      want: ["service etcd does not exist", 'node "a" cannot be read: no answer'],
    },
  ]
) {
  Deno.test(`missingFrom() ${name}`, async () => {
    assert.deepEqual(await missingFrom(deps, record, SIGNAL), want);
  });
}

Deno.test("healthyParts() returns the healthy cluster services, and the node if it is Ready", async () => {
  const up = { apid: true, kubelet: true, etcd: true };
  const { services } = await healthyParts(fakeDeps({ apid: true, trustd: true }), SIGNAL);
  assert.deepEqual(services, ["trustd"]);
  assert.deepEqual(await healthyParts(fakeDeps(up, "True"), SIGNAL), {
    services: ["kubelet", "etcd"],
    node: "a",
  });
  assert.deepEqual(await healthyParts(fakeDeps({}, "True", true), SIGNAL), {
    services: [],
    gateway: true,
  });
  assert.deepEqual(await healthyParts(fakeDeps(up, "False"), SIGNAL), {
    services: ["kubelet", "etcd"],
  });
  assert.deepEqual(await healthyParts(fakeDeps(up), SIGNAL), { services: ["kubelet", "etcd"] });
  assert.deepEqual(await healthyParts(fakeDeps({ apid: true, kubelet: false }), SIGNAL), {
    services: [],
  });
});

Deno.test("reachesGateway() probes the default gateway only if the ARP table has no complete entry for it", async () => {
  const directory = await Deno.makeTempDir({ prefix: "gateway-" });
  const arp = (flags: string, device: string) =>
    Deno.writeTextFileSync(
      `${directory}/arp`,
      "IP address       HW type     Flags       HW address            Mask     Device\n" +
        `10.5.0.1         0x1         ${flags}         02:00:00:00:00:05     *        ${device}\n`,
    );
  const route = (...rows: string[]) =>
    Deno.writeTextFile(
      `${directory}/route`,
      ["Iface\tDestination\tGateway", ...rows, ""].join("\n"),
    );
  const sent: string[] = [];
  const check = (answer = () => {}) =>
    reachesGateway(directory, ({ device, address }) => {
      sent.push(`${device} ${address}`);
      answer();
    });
  try {
    arp("0x2", "eth0");
    await route("eth0\t0000050A\t00000000");
    assert.equal(await check(), false);
    await route("eth0\t0000050A\t00000000", "eth0\t00000000\t0100050A");
    assert.equal(await check(), true);
    assert.deepEqual(sent, []);
    arp("0x2", "eth1");
    assert.equal(await check(), false);
    arp("0x0", "eth0");
    assert.equal(await check(() => arp("0x2", "eth0")), true);
    assert.deepEqual(sent, ["eth0 10.5.0.1", "eth0 10.5.0.1"]);
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});
