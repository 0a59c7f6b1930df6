import assert from "node:assert/strict";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import type { SecureTarget } from "$lib/http/mod.ts";
import {
  Endpoint,
  KUBERNETES_ENDPOINT,
  MACHINE_TYPE,
  MachineType,
  Service,
} from "$lib/resources/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { putControlPlane } from "../../testing.ts";
import { KUBELET_KUBECONFIG, kubeletTarget } from "../../etcd/access.ts";
import { EndpointController, serversToKeep } from "./endpoint.ts";

function fakeCluster() {
  const asked: SecureTarget[] = [];
  const it = {
    asked,
    kubelet: undefined as SecureTarget | undefined,
    addresses: [] as string[],
    saved: [] as (readonly string[])[],
    deps: {
      save: (addresses: readonly string[]) => Promise.resolve(void it.saved.push(addresses)),
      asKubelet: () => Promise.resolve(it.kubelet),
      list(target: SecureTarget) {
        asked.push(target);
        return it.addresses.length > 0
          ? Promise.resolve(it.addresses.map((ip) => ({ ip, port: 6443 })))
          : Promise.reject(new Error("no response"));
      },
    },
  };
  return it;
}

Deno.test("EndpointController on a worker uses the credentials of the kubelet, and saves the addresses", async () => {
  const it = fakeCluster();
  await using world = new ControllerHarness(new EndpointController(it.deps));
  await world.put(MachineType, MACHINE_TYPE, "join");
  await world.settled();
  assert.equal(it.asked.length, 0);
  it.kubelet = { url: "https://10.5.0.1:6443" };
  it.addresses = ["10.5.0.3", "10.5.0.2"];
  await world.put(Service, "kubelet", { running: true, healthy: true });
  const endpoint = await world.until(Endpoint, KUBERNETES_ENDPOINT);
  assert.deepEqual(endpoint, { addresses: ["10.5.0.2", "10.5.0.3"] });
  await world.settled();
  assert.deepEqual(it.saved[0], ["10.5.0.2", "10.5.0.3"]);
});

Deno.test("EndpointController keeps the addresses while no API server responds", async () => {
  const it = fakeCluster();
  it.addresses = ["10.5.0.2"];
  await using world = new ControllerHarness(new EndpointController(it.deps));
  await putControlPlane(world);
  await world.put(MachineType, MACHINE_TYPE, "controlplane");
  await world.until(Endpoint, KUBERNETES_ENDPOINT);
  assert.match(it.asked[0]?.client?.crt ?? "", /BEGIN CERTIFICATE/);
  it.addresses = [];
  const before = it.asked.length;
  await world.put(Service, "kubelet", { running: true, healthy: true });
  while (it.asked.length === before) await new Promise((resolve) => setTimeout(resolve, 5));
  await world.settled();
  assert.deepEqual(await world.find(Endpoint, KUBERNETES_ENDPOINT), { addresses: ["10.5.0.2"] });
  // On a control plane, KubeletApprovalController saves the addresses, together with the names.
  assert.deepEqual(it.saved, []);
});

Deno.test("EndpointController adds jitter to the interval between its requests", async () => {
  const it = fakeCluster();
  it.addresses = ["10.5.0.2", "10.5.0.3", "10.5.0.4"];
  const clock = new FakeClock();
  const times: number[] = [];
  const list: typeof it.deps.list = (target) => {
    times.push(clock.monotonic());
    return it.deps.list(target);
  };
  await using world = new ControllerHarness(new EndpointController({ ...it.deps, list }), {
    clock,
  });
  await putControlPlane(world);
  await world.put(MachineType, MACHINE_TYPE, "controlplane");
  await world.until(Endpoint, KUBERNETES_ENDPOINT);
  await world.settled();
  const first = times.length;
  while (times.length < first + 4) {
    await clock.advance(10_000);
    await world.settled();
  }
  const periods = times.slice(first).map((ms, i) => ms - times[first + i - 1]!);
  assert.ok(new Set(periods).size > 1, `${periods}`);
});

Deno.test("serversToKeep() remembers control planes that are off until others replace them", () => {
  const found = (...ips: string[]) => ips.map((ip) => ({ ip, port: 443 }));
  const former = ["a:443", "b:443", "c:443"];
  assert.deepEqual(serversToKeep(found("b"), former).toSorted(), former);
  assert.deepEqual(serversToKeep(found("b", "c", "::2"), former), ["b:443", "c:443", "[::2]:443"]);
});

Deno.test("kubeletTarget() reads the kubeconfig and the certificate of the kubelet", async () => {
  const block = (label: string) => `-----BEGIN ${label}-----\nAAAA\n-----END ${label}-----\n`;
  const files: Record<string, string> = {};
  const read = (path: string): Promise<string> => {
    const text = files[path];
    if (text === undefined) return Promise.reject(new Deno.errors.NotFound(path));
    return Promise.resolve(text);
  };
  assert.equal(await kubeletTarget(read), undefined);
  files[KUBELET_KUBECONFIG] = [
    "clusters:",
    "- cluster:",
    `    certificate-authority-data: ${new TextEncoder().encode("CA").toBase64()}`,
    "    server: https://10.5.0.1:6443",
    "users:",
    "- user:",
    "    client-certificate: /pki/current.pem",
    "    client-key: /pki/current.pem",
  ].join("\n");
  assert.equal(await kubeletTarget(read), undefined, "the certificate does not exist yet");
  files["/pki/current.pem"] = block("CERTIFICATE") + block("EC PRIVATE KEY");
  assert.deepEqual(await kubeletTarget(read), {
    url: "https://10.5.0.1:6443",
    ca: "CA",
    client: { crt: block("CERTIFICATE"), key: block("EC PRIVATE KEY") },
  });
  files[KUBELET_KUBECONFIG] = files[KUBELET_KUBECONFIG].replace("10.5.0.1", "10.5.0.2");
  assert.equal((await kubeletTarget(read))?.url, "https://10.5.0.2:6443", "the file has changed");
});
