import assert from "node:assert/strict";
import type { Client } from "../client/client.ts";
import type { Member } from "./state.ts";
import type { Step } from "./step.ts";
import { undoCommands } from "./undo_commands.ts";

/** Returns a node that has kept a change of each of these fields, after its first configuration. */
function member(name: string, ...fields: string[]): Member {
  const stream = () =>
    ["", ...fields].map((field, at) => {
      const change = { number: at + 1, time: "2026-01-01T00:00:00Z", state: "kept" };
      const yaml = new TextEncoder().encode(JSON.stringify({ ...change, fields: [field] }));
      return { message: { resource: { spec: { yaml } } } };
    });
  const client = () => ({ stream, failures: [] }) as unknown as Client;
  return { name, address: name, isControlPlane: name === "cp", client };
}

function step(host: string, field: string, previousKubernetes?: string): Step {
  const edit = { before: "a", after: "b", fields: [field], reboots: false, stopsEtcd: false };
  const run = () => Promise.resolve();
  return { kind: "configure", host, action: "configure", edit, previousKubernetes, run };
}

const API_SERVER = "cluster.apiServer.image";
const KUBELET = "machine.kubelet.image";

Deno.test("undoCommands() reverts a version with upgrade-k8s, in the reverse order of the run", async () => {
  const upgraded = [step("cp", API_SERVER, "1.36.8"), step("cp", "debug")];
  assert.deepEqual(await undoCommands(upgraded, [member("cp", "debug", API_SERVER)]), [
    "talosctl upgrade-k8s --to 1.36.8 --downgrade",
    "talosctl -n cp config-history restore 1",
  ]);
  const downgraded = [step("cp", "debug"), step("cp", API_SERVER, "1.37.3")];
  assert.deepEqual(await undoCommands(downgraded, [member("cp", API_SERVER, "debug")]), [
    "talosctl -n cp config-history restore 2",
    "talosctl upgrade-k8s --to 1.37.3 --downgrade",
  ]);
});

Deno.test("undoCommands() lets no worker choose the version of the cluster", async () => {
  const members = [member("cp"), member("worker", KUBELET)];
  assert.deepEqual(await undoCommands([step("worker", KUBELET, "1.37.9")], members), [
    "talosctl -n worker config-history restore 1",
  ]);
});
