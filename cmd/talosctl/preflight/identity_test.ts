import assert from "node:assert/strict";
import { testState } from "$lib/rollout/testing.ts";
import { checkRenames, checkSharedIdentity, checkTakenIdentity } from "./identity.ts";
import { runCheck, workerConfig } from "./testing.ts";

const named = (hostname: string) => workerConfig({ network: { hostname } });

/** Returns the refusals if two workers get these network settings. */
async function shared(network: object, before = workerConfig()): Promise<string[]> {
  const after = workerConfig({ network });
  const nodes = ["w1", "w2"].map((name) => ({ state: testState(name), before, after }));
  return (await runCheck(checkSharedIdentity, nodes)).refusals;
}

Deno.test("checkSharedIdentity() refuses a new host name or static address for several nodes", async () => {
  const eth0 = (fields: object) => ({ interfaces: [{ interface: "eth0", ...fields }] });
  const cases = [
    [{ hostname: "master-1" }, "name master-1"],
    [eth0({ cidr: "10.0.0.7/24" }), "address 10.0.0.7"],
    [eth0({ addresses: ["fd00::7/64"] }), "address fd00::7"],
    [eth0({ vlans: [{ vlanId: 5, cidr: "10.5.0.7/24" }] }), "address 10.5.0.7"],
  ] as const;
  for (const [network, value] of cases) {
    assert.deepEqual(await shared(network), [
      `w1, w2 would share the ${value}; if that is intended, add --force`,
    ]);
    assert.deepEqual(await shared(network, workerConfig({ network })), []);
  }
});

Deno.test("checkSharedIdentity() accepts a virtual IP, and addresses on lo and dummy0", async () => {
  const interfaces = [
    { interface: "eth0", dhcp: true, vip: { ip: "10.0.0.4" } },
    { interface: "lo", cidr: "10.9.9.9/32" },
    { interface: "dummy0", cidr: "10.9.9.8/32" },
  ];
  assert.deepEqual(await shared({ interfaces, nameservers: ["10.0.0.1"] }), []);
});

/** Returns two workers, of which the first gets these network settings. */
function changeFirst(network: object) {
  const after = workerConfig({ network });
  return [{ state: testState("w1"), before: workerConfig(), after }, { state: testState("w2") }];
}

Deno.test("checkTakenIdentity() refuses another node's name or address without --force", async () => {
  const refusals = async (network: object, force = false) =>
    (await runCheck(checkTakenIdentity, changeFirst(network), { force })).refusals.join();
  assert.match(
    await refusals({ hostname: "W2.corp" }),
    /name w2, which w2 already uses; .*--force/,
  );
  const interfaces = [{ interface: "eth0", cidr: "10.0.0.2/24" }];
  assert.match(await refusals({ interfaces }), /address 10\.0\.0\.2, which w2 already uses/);
  assert.equal(await refusals({ hostname: "w2" }, true), "");
});

Deno.test("checkRenames() warns about a new name, but not about the current one", async () => {
  const warnings = async (hostname: string) =>
    (await runCheck(checkRenames, changeFirst({ hostname }))).warnings.join();
  assert.match(await warnings("new"), /kubectl delete node w1/);
  assert.equal(await warnings("w1"), "");
});

Deno.test("checkRenames() does not advise deleting a Node that a worker only claims", async () => {
  const state = { ...testState("w1"), listed: testState("w2").listed };
  const nodes = [{ state, before: workerConfig(), after: named("new") }];
  assert.match(
    (await runCheck(checkRenames, nodes)).warnings.join(),
    /delete node NAME" afterward$/,
  );
});
