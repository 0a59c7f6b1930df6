/** Manages three nodes over the Connect protocol, with curl and with Connect's own client. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { join } from "node:path";
import { createClient } from "@connectrpc/connect";
import { createConnectTransport, Http2SessionManager } from "@connectrpc/connect-node";
import { applyPatch } from "$lib/config/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const NODES = ["10.0.2.15", "10.0.2.16", "10.0.2.17"] as const;
const [FIRST] = NODES;
const NEEDS = { kubernetes: false } as const;
const LIMIT_MS = 120_000;

let cluster: ContainerCluster;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

type Role = "admin" | "reader";

const pem = (role: Role, name: string) => join(cluster.user.home, role, name);
const saved = () => Deno.readTextFile(`${cluster.path(FIRST, "state")}/config.yaml`);

/** Calls a method on the first node. Returns the response, or the error. */
async function curl(role: Role, method: string, request: object, ...flags: string[]) {
  const { code, stdout, stderr } = await cluster.inNetwork([
    ...["curl", "-sS", "--noproxy", "*", "--max-time", "120", "--cacert", pem(role, "ca.crt")],
    ...["--cert", pem(role, "client.crt"), "--key", pem(role, "client.key"), ...flags],
    ...["--json", JSON.stringify(request)],
    `https://${FIRST}:50000/machine.MachineService/${method}`,
  ]);
  assert.equal(code, 0, stderr);
  return JSON.parse(stdout);
}

containerTest("curl reads the version of three nodes in one call", async () => {
  cluster = await ContainerCluster.create({ workers: 2, kubernetes: false });
  await cluster.user.print(["config", "export", "admin"]);
  await cluster.talosctl(FIRST, "config", "new", "reader.yaml", "--roles", "os:reader");
  await cluster.user.print(["--talosconfig", "reader.yaml", "config", "export", "reader"]);
  const response = await curl("reader", "Version", {}, "-H", `nodes: ${NODES.join()}`);
  for (const [index, node] of NODES.entries()) {
    assert.deepEqual(response.messages?.[index].metadata, { hostname: node }, response.message);
    assert.match(response.messages[index].version.tag, /^v\d/);
  }
}, { ...NEEDS, startsMachine: true });

containerTest("Connect's client follows apid's log, which shows a refused reboot", async () => {
  const read = (name: string) => Deno.readTextFile(pem("reader", name));
  const baseUrl = `https://${cluster.node(FIRST).address}:50000`;
  const sessionManager = new Http2SessionManager(baseUrl, {}, {
    ca: await read("ca.crt"),
    cert: await read("client.crt"),
    key: await read("client.key"),
  });
  const transport = createConnectTransport({ baseUrl, httpVersion: "2", sessionManager });
  const request = { namespace: "system", id: "apid", follow: true, tailLines: -1 };
  const chunks = createClient(MachineService, transport).logs(request, { timeoutMs: LIMIT_MS });
  const refusal = /refused \S+: Reboot requires os:operator, but this certificate has os:reader/;
  let log = "";
  try {
    for await (const { bytes } of chunks) {
      // Calling only after the first chunk shows that the stream delivers new lines.
      if (log === "") assert.equal((await curl("reader", "Reboot", {})).code, "permission_denied");
      log += new TextDecoder().decode(bytes);
      if (refusal.test(log)) break;
    }
  } finally {
    sessionManager.abort();
  }
  assert.match(log, refusal);
}, NEEDS);

containerTest("a reset with a misspelled field changes nothing", async () => {
  const before = await saved();
  const request = { reboot: true, systemPartitionToWipe: [{ label: "EPHEMERAL", wipe: true }] };
  assert.match((await curl("admin", "Reset", request)).message, /no field "systemPartitionToWipe"/);
  assert.doesNotMatch(await cluster.console(FIRST), /reset requested/);
  assert.equal(await saved(), before);
}, NEEDS);

containerTest("curl applies a configuration, and the audit log records it", async () => {
  const value = [{ ip: "192.0.2.9", aliases: ["connect"] }];
  const path = "/machine/network/extraHostEntries";
  const config = applyPatch(await saved(), [{ op: "add", path, value }]);
  const request = { data: Buffer.from(config).toString("base64"), mode: "NO_REBOOT" };
  const response = await curl("admin", "ApplyConfiguration", request);
  assert.equal(response.messages?.[0].mode, "NO_REBOOT", response.message);
  await eventually(async () => {
    assert.match(await cluster.talosctl(FIRST, "read", "/etc/hosts"), /192\.0\.2\.9\s+connect/);
    assert.match(await cluster.talosctl(FIRST, "logs", "audit"), /ApplyConfiguration/);
  }, LIMIT_MS);
  assert.equal(await cluster.boots(FIRST), 1);
}, NEEDS);
