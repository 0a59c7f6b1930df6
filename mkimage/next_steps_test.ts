import assert from "node:assert/strict";
import {
  applyPatch,
  createSecrets,
  encodeConfig,
  generateConfig,
  parseConfig,
  parsePatch,
  validateConfig,
} from "$lib/config/mod.ts";
import { demonstration, gatewayPatch } from "./next_steps.ts";

const STATE = { network: { cidr: "192.168.50.64/26" }, nodes: [{ ip: "192.168.50.79" }] };

Deno.test("gatewayPatch() leaves a node its address, and only a gateway that does not exist", async () => {
  const routes = [{ network: "0.0.0.0/0", gateway: "192.168.50.66" }];
  const config = generateConfig("controlplane", {
    clusterName: "a",
    endpoint: "https://192.168.50.79:6443",
    secrets: await createSecrets({ now: new Date() }),
    network: { interfaces: [{ interface: "eth0", mtu: 0, cidr: "192.168.50.79/26", routes }] },
  });
  const parsed = parseConfig(applyPatch(encodeConfig(config), parsePatch(gatewayPatch(STATE))));
  assert.deepEqual(validateConfig(parsed, { mode: "container" }).errors, []);
  const [card] = parsed.config!.machine.network!.interfaces!;
  assert.equal(card!.cidr, "192.168.50.79/26");
  assert.deepEqual(card!.routes!.map(({ gateway }) => gateway), ["192.168.50.73"]);
});

Deno.test("demonstration() names the context of the cluster, and is empty without one", () => {
  const text = demonstration({ ...STATE, talosconfig: { path: "/t", context: "a-1" } }, "talosctl");
  assert.deepEqual(text.match(/(?<=^ {2})talosctl.*/gm), [
    "talosctl --context a-1 -n 192.168.50.79 patch machineconfig --patch @dist/gateway.yaml",
    "talosctl --context a-1 why",
  ]);
  assert.equal(demonstration(STATE, "talosctl"), "");
});
