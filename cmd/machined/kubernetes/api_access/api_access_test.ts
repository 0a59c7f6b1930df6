// @size ci
import assert from "node:assert/strict";
import { X509Certificate } from "node:crypto";
import { eventually } from "$lib/clock/testing.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { testsWith } from "$lib/etcd/testing.ts";
import type { KubeObject } from "$lib/kube/mod.ts";
import { ACTIVE_CONFIG, ProblemResource } from "$lib/resources/mod.ts";
import { credentials, Talosconfig } from "$lib/talosconfig/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { putControlPlane, testConfig } from "../../testing.ts";
import { ownNames } from "../../identity/names.ts";
import { RealControlPlane } from "../testing.ts";
import { type Account, ACCOUNTS, LIFETIME_MS, SERVICE_PLACE } from "./accounts.ts";
import { ApiAccessController } from "./api_access.ts";

const ACCOUNT = { apiVersion: ACCOUNTS.apiVersion, kind: "ServiceAccount" };

async function withAccess(enabled: boolean, allowedRoles: string[], kind?: "join") {
  const { text, config } = await testConfig(kind);
  const access = { enabled, allowedRoles, allowedKubernetesNamespaces: ["kube-system"] };
  const features = { kubernetesTalosAPIAccess: access };
  return { text, config: { ...config, machine: { ...config.machine, features } } };
}

Deno.test("ownNames() has talos.default only on control planes that serve pods", async () => {
  const has = async (enabled: boolean, kind?: "join") =>
    ownNames((await withAccess(enabled, [], kind)).config, { hostname: "a", addresses: [] })
      .includes("talos.default");
  assert.deepEqual([await has(true), await has(false), await has(true, "join")], [
    true,
    false,
    false,
  ]);
});

const testWithApiServer = testsWith("etcd", "kube-apiserver");

testWithApiServer("ApiAccessController keeps the Secrets of allowed accounts", async (test) => {
  await using plane = await RealControlPlane.start();
  using kube = plane.client();
  let aheadMs = 0;
  await using world = new ControllerHarness(
    new ApiAccessController({
      nodename: () => "a",
      open: () => plane.client(),
      clock: { now: () => Date.now() + aheadMs },
    }),
  );
  const configure = async (enabled: boolean, ...roles: string[]) =>
    await world.put(MachineConfigResource, ACTIVE_CONFIG, await withAccess(enabled, roles));
  const find = (plural: string, name: string, namespace = "kube-system", apiVersion = "v1") =>
    kube.find({ apiVersion, plural, namespaced: true }, { namespace, name });
  const apply = (object: KubeObject) => kube.apply(object, { manager: "test" });
  const ask = (name: string, roles: string[], namespace = "kube-system") =>
    apply({ ...ACCOUNT, metadata: { namespace, name }, spec: { roles } });
  const failure = async (name: string, namespace = "kube-system") =>
    (await kube.find<Account>(ACCOUNTS, { namespace, name }))?.status?.failureReason ?? "";
  const issued = async (name: string) => {
    const { config } = (await find("secrets", name))?.data as { config: string };
    const file = Talosconfig.parse(atob(config));
    assert.deepEqual(file.select().endpoints, ["talos.default"]);
    return new X509Certificate(credentials(file.current, file.select()).crt);
  };
  await putControlPlane(world);
  await configure(true, "os:reader", "os:etcd:backup", "os:impersonator");
  await eventually(() => ask("good", ["os:reader"]));

  await test.step("an allowed account gets its roles for six hours, and a Service", async () => {
    await eventually(() => issued("good"));
    const { subject, validToDate } = await issued("good");
    assert.equal(subject, "O=os:reader");
    assert.ok(Math.abs(validToDate.getTime() - Date.now() - LIFETIME_MS) < 10 * 60_000);
    const slice = await find("endpointslices", "talos-ipv4", "default", "discovery.k8s.io/v1");
    assert.match(JSON.stringify(slice?.endpoints), /10\.5\.0\.2/);
  });

  await test.step("any other account gets the reason, and no Secret", async () => {
    const metadata = { namespace: "kube-system", name: "taken" };
    await apply({ apiVersion: "v1", kind: "Secret", metadata, data: { own: "" } });
    const cases = [
      ["admin", ["os:reader", "os:admin"], "kube-system", /^Roles not allowed: os:admin;/],
      ["node", ["os:impersonator"], "kube-system", /^Roles not allowed/],
      ["none", [], "kube-system", /^No roles specified/],
      ["elsewhere", ["os:reader"], "default", /^Namespace default is not allowed/],
      ["taken", ["os:reader"], "kube-system", /already exists/],
    ] as const;
    for (const [name, roles, namespace] of cases) await ask(name, [...roles], namespace);
    for (const [name, _, namespace, reason] of cases) {
      await eventually(async () => assert.match(await failure(name, namespace), reason));
      const data = (await find("secrets", name, namespace))?.data;
      assert.deepEqual(data, name === "taken" ? { own: "" } : undefined);
    }
  });

  await test.step("a Secret changes with its roles, and after half of its lifetime", async () => {
    const first = await issued("good");
    await ask("admin", ["os:etcd:backup"]);
    await eventually(async () => assert.equal(await failure("admin"), ""));
    assert.equal((await issued("good")).serialNumber, first.serialNumber);
    aheadMs = LIFETIME_MS / 2;
    await ask("admin", ["os:reader"]);
    await eventually(async () => assert.ok((await issued("good")).validToDate > first.validToDate));
    await eventually(async () => assert.equal((await issued("admin")).subject, "O=os:reader"));
  });

  await test.step("a Service that Kubernetes refuses is a problem until it exists", async () => {
    const id = "kubernetes.apiAccessFailed";
    const services = { apiVersion: "v1", plural: "services", namespaced: true };
    {
      await using _webhook = await plane.refuse("services");
      let count = 0;
      await eventually(async () => {
        await kube.delete(services, SERVICE_PLACE);
        // A new account starts a pass.
        await ask(`wake-${++count}`, []);
        assert.match((await world.find(ProblemResource, id))?.detail ?? "", /calling webhook/);
      }, { pauseMs: 500 });
    }
    await world.until(ProblemResource, id, (problem) => problem === undefined);
    assert.ok(await kube.find(services, SERVICE_PLACE));
  });

  await test.step("Secrets go with their permission, and with the feature", async () => {
    await configure(true, "os:etcd:backup");
    await eventually(async () => assert.equal(await find("secrets", "good"), undefined));
    await ask("good", ["os:etcd:backup"]);
    await eventually(() => issued("good"));
    await configure(false);
    await eventually(async () => assert.match(await failure("taken"), /is disabled/));
    assert.equal(await find("secrets", "good"), undefined);
    assert.equal(await find("services", "talos", "default"), undefined);
    assert.ok(await find("secrets", "taken"));
  });
});
