/** Puts a marker into each secret field of a control plane, and searches all that it then says. */
import assert from "node:assert/strict";
import { join } from "node:path";
import type { DescService } from "@bufbuild/protobuf";
import { createClient } from "@connectrpc/connect";
import { METHODS } from "$lib/access/mod.ts";
import { createClientIdentity, parseConfig } from "$lib/config/mod.ts";
import { tlsTransport } from "$lib/grpc/mod.ts";
import { hoursMs, tlsKey } from "$lib/pki/mod.ts";
import { NODE_DEFINITIONS } from "$lib/resources/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import { ContainerDriver } from "$proto/common/common_pb.ts";
import { State } from "$proto/cosi/state_pb.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { TALOS1_TYPES } from "../../cmd/machined/api/talos1/resources.ts";
import { MARKER, markersIn, withMarkers, withRefusedMarkers } from "../support/secret_markers.ts";
import { leaks, readArchive } from "../support/support_archive.ts";
import { type ContainerCluster, eventually } from "./containers.ts";

/** Returns all texts and bytes in a response. */
function textOf(value: unknown): string {
  if (value instanceof Uint8Array) return new TextDecoder().decode(value);
  return value && typeof value === "object"
    ? Object.values(value).map(textOf).join("\n")
    : `${value}`;
}

/** Returns what a stream sends, with the error that ends it. */
async function drain(stream: AsyncIterable<unknown>): Promise<unknown[]> {
  const all: unknown[] = [];
  try {
    for await (const message of stream) all.push(message);
  } catch (error) {
    all.push(messageOf(error));
  }
  return all;
}

/** Returns the answers to `os:operator`, who reads all that `os:reader` can. */
async function readAsOperator(host: string, text: string): Promise<Map<string, string>> {
  const ca = parseConfig(text).config!.machine.ca!;
  const request = { ca, now: new Date(), roles: ["os:operator"], lifetimeMs: hoursMs(1) };
  const { crt, key } = await createClientIdentity(request);
  const identity = { ca: ca.crt, cert: crt, key: tlsKey(key) };
  const transport = tlsTransport({ host, port: APID_PORT, ...identity, timeoutMs: 30_000 });
  using stack = new DisposableStack();
  stack.defer(() => transport.close());
  const answers = new Map<string, unknown>();
  for (const service of [MachineService, InspectService, NetworkService] as DescService[]) {
    const client = createClient(service, transport) as Record<
      string,
      (request: object) => Promise<unknown>
    >;
    for (const { name, localName, methodKind } of service.methods) {
      const isOpen = METHODS.get(`/${service.typeName}/${name}`)?.roles.includes("os:reader");
      if (isOpen && methodKind === "unary") {
        answers.set(name, await client[localName]!({}).catch(messageOf));
      }
    }
  }
  for (const type of new Set([...NODE_DEFINITIONS, ...TALOS1_TYPES].map(({ type }) => type))) {
    for (const service of [ResourceService, State]) {
      const list = createClient(service, transport).list({ type });
      answers.set(`${service.name} ${type}`, await drain(list));
    }
  }
  const machine = createClient(MachineService, transport);
  answers.set("events", await drain(machine.events({ tailEvents: -1 }, { timeoutMs: 1_000 })));
  const pods = { namespace: "k8s.io", driver: ContainerDriver.CRI };
  const { containers } = (await machine.containers(pods)).messages[0]!;
  const { ids } = (await machine.logsContainers({})).messages[0]!;
  const logs = [
    ...containers.map(({ id }) => ({ ...pods, id })),
    ...ids.map((id) => ({ namespace: "system", id })),
  ];
  for (const log of logs) {
    answers.set(`log ${log.id}`, await drain(machine.logs({ ...log, tailLines: -1 })));
  }
  return new Map([...answers].map(([name, answer]) => [name, textOf(answer)]));
}

/** Afterwards, the first control plane has settings that fail. */
export async function searchMarkers(cluster: ContainerCluster): Promise<void> {
  const node = cluster.masters[0]!;
  const { user } = cluster;
  const text = withMarkers(
    await Deno.readTextFile(join(cluster.path(node, "state"), "config.yaml")),
  );
  const refused = withRefusedMarkers(text);
  const ofAdmin = new Map<string, string>();
  const run = async (name: string, ...args: string[]) => {
    const { address } = cluster.node(node);
    const { code, stdout, stderr } = await user.run(["-e", address, "-n", address, ...args]);
    ofAdmin.set(name, stdout + stderr);
    return code;
  };
  const apply = async (name: string, text: string, ...flags: string[]) =>
    await run(name, "apply-config", "-f", await user.file(name, text), "--immediate", ...flags);
  assert.equal(await apply("refused", refused), 1);
  assert.equal(await apply("dry", text, "--dry-run"), 0, ofAdmin.get("dry"));
  assert.equal(await apply("applied", text, "--skip-trial"), 0, ofAdmin.get("applied"));
  await eventually(async () => {
    assert.ok((await cluster.talosctl(node, "get", "staticpods", "-o", "yaml")).includes(MARKER));
    assert.match(await cluster.talosctl(node, "get", "problems"), /manifest\.fetchFailed/);
    // Kubelets have printed the whole container when its start failed.
    assert.match(
      await cluster.talosctl(node, "logs", "kubelet", "--tail", "300"),
      /registry\.invalid/,
    );
  }, 120_000);

  const outputs = await readAsOperator(cluster.node(node).address, text);
  const archive = join(user.home, "marked.tar.gz");
  assert.equal(await run("support", "support", "-O", archive), 0, ofAdmin.get("support"));
  for (const [name, file] of await readArchive(archive)) outputs.set(`support/${name}`, file);
  ofAdmin.set("console", await cluster.console(node));
  for (const [name, text] of ofAdmin) outputs.set(name, text);
  assert.deepEqual(leaks(outputs, markersIn(refused)), []);
  // The search would also pass if the calls had failed.
  assert.match(outputs.get("log machined")!, /configuration replaced via the API/);
  assert.match(outputs.get("Problems")!, /Cannot fetch manifest/);
  assert.match(outputs.get("State Services.v1alpha1.talos.dev")!, /networkd/);
}
