import assert from "node:assert/strict";
import { kubePrismPort, parseConfig, planChange } from "$lib/config/mod.ts";
import { kubePrismServers } from "./kubeprism.ts";

const configOf = (machine: string, controlPlane = "endpoint: 'https://api.test'") =>
  parseConfig(
    `{version: v1alpha1, machine: {${machine}}, cluster: {controlPlane: {${controlPlane}}}}`,
  )
    .config!;
const HOSTS = { known: ["10.0.0.1:6443", "[fd00::2]:6443"], own: ["fd00::2"] };
const OFF = "features: {kubePrism: {enabled: false}}";

Deno.test("kubePrismServers() returns the endpoint and the known servers on a worker", () => {
  assert.deepEqual(kubePrismServers(configOf("type: join"), HOSTS), {
    servers: ["api.test:443", ...HOSTS.known],
  });
});

Deno.test("kubePrismServers() prefers loopback for the API server of a control plane", () => {
  assert.deepEqual(kubePrismServers(configOf("type: controlplane"), HOSTS), {
    servers: ["127.0.0.1:6443", "api.test:443", "10.0.0.1:6443"],
    local: "127.0.0.1:6443",
  });
});

Deno.test("kubePrismServers() omits an endpoint that is KubePrism itself", () => {
  const config = configOf("type: join", "endpoint: 'https://localhost:7445'");
  assert.deepEqual(kubePrismServers(config, HOSTS).servers, HOSTS.known);
});

Deno.test("kubePrismPort() is 7445 unless it is changed, disabled or used otherwise", () => {
  const machines = ["", "features: {kubePrism: {port: 7000}}", OFF, "metrics: {port: 7445}"];
  const ports = machines.map((machine) => kubePrismPort(configOf(machine)));
  assert.deepEqual(ports, [7445, 7000, undefined, undefined]);
});

Deno.test("planChange() lists a field that is true by default when it becomes false", () => {
  assert.equal(planChange(configOf(""), configOf(OFF)).length, 1);
  assert.deepEqual(planChange(configOf(""), configOf(OFF.replace("false", "true"))), []);
});
