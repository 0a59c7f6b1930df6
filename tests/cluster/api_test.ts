/**
 * Tests roles, the audit log and the renewal of certificates on one node. `deno task test` runs
 * this file before each commit, so it has no Kubernetes.
 */
// @size quick
import assert from "node:assert/strict";
import { join } from "node:path";
import { connect } from "node:tls";
import { Code, createClient } from "@connectrpc/connect";
import { hasRole, METHOD_ROLES, rolesOfOrganizations } from "$lib/access/mod.ts";
import { createAdminIdentity, parseConfig } from "$lib/config/mod.ts";
import { frameOf, tlsTransport } from "$lib/grpc/mod.ts";
import { RawClient } from "$lib/grpc/testing.ts";
import {
  encodePem,
  hoursMs,
  inspectCertificate,
  issueClientLeaf,
  type PemPair,
  tlsKey,
} from "$lib/pki/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { badCredentials, credentialOptions } from "../api/credentials.ts";
import { allPass, pythonClient, pythonMissing } from "../api/python.ts";
import { EVENT_MS, type Node, textOf, until } from "../support/node.ts";
import { ContainerCluster, containerTest } from "./containers.ts";

const MASTER = "10.0.2.15";
const BARE = { kubernetes: false };
const PYTHON = { ...BARE, unless: pythonMissing() };
/** Lifetime of the node's certificates in the last test. They are renewed after half of it. */
const CERTIFICATE_SECONDS = 20;
const RENEWALS = 3;

let cluster: ContainerCluster;
let node: Pick<Node, "address" | "ca" | "admin" | "machine">;

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

function readFile(): Promise<string> {
  return textOf(node.machine.read({ path: "/etc/os-release" }, { timeoutMs: EVENT_MS }));
}

/** Returns the fingerprint of the server certificate on a new connection. */
function fingerprint(): Promise<string> {
  return new Promise((resolve, reject) => {
    const socket = connect({
      host: node.address,
      port: 50000,
      ca: node.ca.crt,
      cert: node.admin.crt,
      key: tlsKey(node.admin.key),
      ALPNProtocols: ["h2"],
    }, () => {
      const { raw } = socket.getPeerCertificate();
      socket.destroy();
      resolve(inspectCertificate(encodePem("CERTIFICATE", raw)).fingerprint);
    });
    socket.on("error", reject);
    socket.setTimeout(10_000, () => socket.destroy(new Error("no answer")));
  });
}

/**
 * Calls every method with this client certificate. Returns the status codes, undefined without a
 * response. The requests are malformed, so that no method has an effect.
 */
async function callAll(pair?: PemPair): Promise<Map<string, number | undefined>> {
  const identity = {
    ca: node.ca.crt,
    ...pair ? { cert: pair.crt, key: tlsKey(pair.key) } : {},
  };
  const codes = new Map<string, number | undefined>();
  const to = { host: node.address, port: 50000, identity };
  await using raw = await RawClient.connect(to).catch(() => undefined);
  await Promise.all(
    Object.keys(METHOD_ROLES).map(async (path) => {
      try {
        codes.set(path, (await raw?.call(path, frameOf(Uint8Array.of(0x0f))))?.status?.code);
      } catch {
        // The node has closed the connection.
        codes.set(path, undefined);
      }
    }),
  );
  return codes;
}

/** Returns the options of the Python client for this node. */
async function clientOptions(pair: PemPair | undefined): Promise<string[]> {
  const credentials = await credentialOptions(cluster.user.home, node.ca.crt, pair);
  return ["--endpoint", `${node.address}:50000`, ...credentials];
}

containerTest("a node responds over mutual TLS", async () => {
  // The node starts in seconds. If machined cannot start, the quick tests must not wait for long.
  cluster = await ContainerCluster.create({ ...BARE, flags: ["--wait-timeout", "2m"] });
  const { address } = cluster.node(MASTER);
  const ca = parseConfig(await Deno.readTextFile(cluster.configFile(MASTER))).config!.machine.ca!;
  const admin = await createAdminIdentity({ ca, now: new Date() });
  const identity = { ca: ca.crt, cert: admin.crt, key: tlsKey(admin.key) };
  const transport = tlsTransport({ host: address, port: 50000, timeoutMs: 60_000, ...identity });
  node = { address, ca, admin, machine: createClient(MachineService, transport) };
  assert.match(await readFile(), /^NAME=/m);
}, { ...BARE, startsMachine: true });

containerTest("grpcio cannot call without a certificate, or with one of another CA", async () => {
  const client = await pythonClient();
  for (const { label, pair } of await badCredentials(node.ca)) {
    if (label !== "no certificate" && label !== "another CA") continue;
    allPass(await client.run("refused", [...await clientOptions(pair), "--label", label]), 25);
  }
}, PYTHON);

containerTest(
  "grpcio gets an error for one dead node of two, and for unknown methods",
  async () => {
    const client = await pythonClient();
    const nodes = ["--node", "127.0.0.1", "--dead", "127.0.0.1:1"];
    allPass(await client.run("nodes", [...await clientOptions(node.admin), ...nodes]), 9);
    allPass(await client.run("unknown", await clientOptions(node.admin)), 5);
  },
  PYTHON,
);

containerTest("each certificate may call the methods of its roles, and no others", async () => {
  const now = new Date();
  const lifetimeMs = hoursMs(1);
  for (
    const organization of [
      ...[[], ["os:admin"], ["os:operator"], ["os:reader"], ["os:etcd:backup"]],
      ...[["os:impersonator"], ["example"]],
    ]
  ) {
    const pair = await issueClientLeaf({ ca: node.ca, subject: { organization }, now, lifetimeMs });
    const roles = rolesOfOrganizations(organization);
    // A busy machine may take too long for a connection.
    await until(async () => {
      const answers = await callAll(pair);
      for (const [path, needed] of Object.entries(METHOD_ROLES)) {
        const code = answers.get(path);
        const denied = code === Code.PermissionDenied;
        assert.notEqual(code, undefined, `${path} as [${organization}]`);
        assert.equal(denied, !hasRole(roles, needed), `${path} as [${organization}]`);
      }
    }, EVENT_MS);
  }
  for (const { label, pair } of await badCredentials(node.ca)) {
    const answered = [...await callAll(pair)].filter(([, code]) => code !== undefined);
    assert.deepEqual(answered, [], label);
  }
}, BARE);

containerTest(
  "the audit log records the address, roles and certificate of a client that read a file",
  async () => {
    await readFile();
    const text = await textOf(
      node.machine.logs({ namespace: "system", id: "audit", tailLines: -1 }),
    );
    assert.match(
      text,
      /MachineService\/Read result=OK address=\S+ roles=os:admin certificate=\S{95}\n/,
    );
  },
  BARE,
);

/** Reboots the node with one more argument for machined, as a machine has on its kernel. */
async function rebootWith(argument: string): Promise<void> {
  const path = join(cluster.containers.directory, cluster.node(MASTER).name, "config.json");
  const spec = JSON.parse(await Deno.readTextFile(path));
  spec.process.args.push(argument);
  await Deno.writeTextFile(path, JSON.stringify(spec));
  await node.machine.reboot({});
  await until(async () => assert.equal(await cluster.boots(MASTER), 2), EVENT_MS);
  await until(async () => void await readFile(), EVENT_MS);
}

containerTest(`a stream stays open during ${RENEWALS} renewals of the certificate`, async () => {
  await rebootWith(`talos.api.certlife=${CERTIFICATE_SECONDS}`);
  const stop = new AbortController();
  using _ = { [Symbol.dispose]: () => stop.abort() };
  const stream = { lines: 0, over: undefined as unknown };
  const request = { namespace: "system", id: "audit", follow: true, tailLines: 1 };
  (async () => {
    for await (const _ of node.machine.logs(request, { signal: stop.signal })) stream.lines++;
    stream.over = "the stream ended";
  })().catch((error) => stream.over = error);
  await until(
    async () => assert.ok(stream.lines > 0, `the stream starts: ${stream.over}`),
    EVENT_MS,
  );
  const seen = new Set<string>();
  await until(
    async () =>
      assert.ok(seen.add(await fingerprint()).size > RENEWALS, `${seen.size - 1} renewals`),
    EVENT_MS,
    undefined,
    2_000,
  );
  assert.equal(stream.over, undefined, "the stream is open");
  const before = stream.lines;
  await readFile();
  await until(async () => assert.ok(stream.lines > before, "the stream delivers"), EVENT_MS);
}, BARE);
