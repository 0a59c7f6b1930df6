/**
 * Tests how a worker gets its certificate from a control plane, and what the certificate allows.
 */
import assert from "node:assert/strict";
import { fromBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { testUnless } from "$ffi/testing/skip.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { createSecrets, generateConfig, type MachineConfig } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { issueClientLeaf, tlsKey } from "$lib/pki/mod.ts";
import { acceptedByGo, acceptedByOpenssl, installed } from "$lib/pki/testing.ts";
import { frameOf, type Identity, serveUnix } from "$lib/grpc/mod.ts";
import { RawClient } from "$lib/grpc/testing.ts";
import { textLines } from "$lib/service/mod.ts";
import { MachineService, VersionResponseSchema } from "$proto/machine/machine_pb.ts";
import { roleLine } from "../../cmd/apid/testing/programs.ts";
import { startApid } from "../../cmd/apid/server.ts";
import { askTrustd } from "../../cmd/machined/identity/ask_trustd.ts";
import { ApiIdentity } from "../../cmd/machined/identity/certificate.ts";
import { type HostNames, identityInputs } from "../../cmd/machined/identity/names.ts";
import { TrustdCertificate, trustSettings } from "../../cmd/machined/identity/trust.ts";

const VERSION = "/machine.MachineService/Version";
const EMPTY = frameOf(new Uint8Array(0));
const CONTROL_PLANE: HostNames = { hostname: "master-1", addresses: ["127.0.0.11"] };
const WORKER: HostNames = { hostname: "worker-1", addresses: ["127.0.0.12"] };

async function clusterConfigs() {
  const secrets = await createSecrets({ now: new Date() });
  const input = { clusterName: "test", endpoint: "https://127.0.0.11:6443", secrets };
  return {
    secrets,
    controlPlane: generateConfig("controlplane", input),
    worker: generateConfig("join", input),
  };
}

async function startTrustd(config: MachineConfig, exchange: string) {
  const flags = ["--host", "127.0.0.11", "--port", "0", "--exchange", exchange];
  const [program = "", ...args] = roleLine("trustd", flags);
  const child = new Deno.Command(program, {
    args,
    stdin: "piped",
    stdout: "null",
    stderr: "piped",
  }).spawn();
  const writer = child.stdin.getWriter();
  const settings = await trustSettings(config, {
    host: CONTROL_PLANE,
    certificate: new TrustdCertificate(),
    controlPlanes: [],
    lifetimeMs: 24 * 3_600_000,
    now: new Date(),
  });
  await writer.write(new TextEncoder().encode(`${JSON.stringify(settings)}\n`));
  const lines: string[] = [];
  const port = Promise.withResolvers<number>();
  const reading = (async () => {
    for await (const line of textLines(child.stderr)) {
      lines.push(line);
      const [, listens] = /^listening on .*:(\d+)$/.exec(line) ?? [];
      if (listens !== undefined) port.resolve(Number(listens));
    }
    port.reject(new Error(lines.join("\n")));
  })();
  return {
    lines,
    presented: settings!.certificate.crt,
    pid: child.pid,
    port: await port.promise,
    async [Symbol.asyncDispose]() {
      await writer.close();
      await child.status;
      await reading;
    },
  };
}

/** Returns the API identity of a node as machined manages it. */
function identityOf(config: MachineConfig, host: HostNames, port: number) {
  const lines: string[] = [];
  const identity = new ApiIdentity({
    inputs: () => identityInputs(config, host),
    clock: systemClock,
    lifetimeMs: 3_600_000,
    askTrustd: (request, signal) =>
      askTrustd({
        ...request,
        clusterCa: config.cluster.ca?.crt ?? "",
        endpoints: [{ host: "127.0.0.11", port }],
        now: () => new Date(),
      }, signal),
    saved: {
      read: () => Promise.reject(new Deno.errors.NotFound()),
      save: () => Promise.resolve(),
    },
    log: (line) => void lines.push(line),
  });
  return { identity, lines };
}

/** Runs the certificate renewal loop of the node until `done` returns true. */
async function runUntil(node: ReturnType<typeof identityOf>, done: () => boolean): Promise<void> {
  const stop = new AbortController();
  const keeping = node.identity.keep(stop.signal);
  for (let tries = 0; tries < 3_000 && !done(); tries++) {
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  stop.abort();
  await keeping;
  assert.ok(done(), node.lines.join("\n"));
}

async function apidOf(
  folder: string,
  host: string,
  port: number,
  { identity }: Pick<ReturnType<typeof identityOf>, "identity">,
) {
  const { current: { value: state } } = identity;
  assert.ok(state && "identity" in state);
  const serverIdentity: Identity = { ...state.identity, key: tlsKey(state.identity.key) };
  const backend = `${folder}/backend-${host}.sock`;
  const machine = await serveUnix(backend, (router) =>
    router.service(MachineService, {
      version: () => ({ messages: [{ version: { tag: host } }] }),
    }));
  const apid = await startApid({
    host,
    port,
    identity: serverIdentity,
    log: () => {},
    backends: { machined: backend, networkd: backend, timed: backend },
    socket: `${folder}/apid-${host}.sock`,
    nodePort: () => listens,
  });
  const listens = apid.port;
  return {
    serverIdentity,
    port: listens,
    async [Symbol.asyncDispose]() {
      await apid.close();
      await machine.close();
    },
  };
}

async function versions(
  raw: RawClient,
  nodes: string,
): Promise<(string | undefined)[][] | string | undefined> {
  const { messages: [message], status } = await raw.call(VERSION, EMPTY, { nodes });
  if (!message) return `${Code[status?.code ?? 0]}: ${status?.message}`;
  return fromBinary(VersionResponseSchema, message).messages.map(({ metadata, version }) => [
    metadata?.hostname,
    version?.tag,
    metadata?.error || undefined,
  ]);
}

Deno.test("a worker joins, serves its API through the control plane and cannot call other nodes", async () => {
  await using folder = await tempDir();
  const { secrets, controlPlane, worker } = await clusterConfigs();
  await using trustd = await startTrustd(controlPlane, `${folder.path}/pki`);
  const first = identityOf(controlPlane, CONTROL_PLANE, 0);
  await first.identity.refresh();
  const second = identityOf(worker, WORKER, trustd.port);
  await runUntil(second, () => second.identity.current.value !== undefined);
  await using master = await apidOf(folder.path, "127.0.0.11", 0, first);
  await using joined = await apidOf(folder.path, "127.0.0.12", master.port, second);

  const admin = await issueClientLeaf({
    ca: secrets.ca,
    now: new Date(),
    lifetimeMs: 3_600_000,
  });
  const client = { ca: secrets.ca.crt, cert: admin.crt, key: tlsKey(admin.key) };
  const { port } = master;
  await using throughMaster = await RawClient.connect({
    host: "127.0.0.11",
    port,
    identity: client,
  });
  assert.deepEqual(await versions(throughMaster, "127.0.0.11,127.0.0.12"), [
    ["127.0.0.11", "127.0.0.11", undefined],
    ["127.0.0.12", "127.0.0.12", undefined],
  ]);
  await using throughWorker = await RawClient.connect({
    host: "127.0.0.12",
    port,
    identity: client,
  });
  const [own, other] = await versions(throughWorker, "127.0.0.12,127.0.0.11") as string[][];
  assert.deepEqual(own, ["127.0.0.12", "127.0.0.12", undefined]);
  assert.match(String(other?.[2]), /the endpoint is a worker, which does not forward calls/);

  // A stolen certificate of the worker gives no access to other nodes.
  await using thief = await RawClient.connect({
    host: "127.0.0.11",
    port,
    identity: joined.serverIdentity,
  });
  const { status, messages } = await thief.call(VERSION, EMPTY);
  assert.equal(messages.length, 0);
  assert.notEqual(status?.code, 0);
});

/**
 * Returns the configuration of a worker as `gen config` of Talos 0.9 writes it, without the machine
 * CA.
 */
function asTalos09(worker: MachineConfig): MachineConfig {
  const { ca: _, ...machine } = worker.machine;
  return { ...worker, machine };
}

Deno.test("a worker with a Talos 0.9 configuration gets the machine CA from a control plane", async () => {
  await using folder = await tempDir();
  const { secrets, controlPlane, worker } = await clusterConfigs();
  await using trustd = await startTrustd(controlPlane, `${folder.path}/pki`);
  const node = identityOf(asTalos09(worker), WORKER, trustd.port);
  await runUntil(node, () => node.identity.current.value !== undefined);
  await using joined = await apidOf(folder.path, "127.0.0.12", 0, node);
  assert.equal(joined.serverIdentity.ca, secrets.ca.crt);

  const admin = await issueClientLeaf({ ca: secrets.ca, now: new Date(), lifetimeMs: 3_600_000 });
  const client = { ca: secrets.ca.crt, cert: admin.crt, key: tlsKey(admin.key) };
  await using raw = await RawClient.connect({
    host: "127.0.0.12",
    port: joined.port,
    identity: client,
  });
  assert.deepEqual(await versions(raw, "127.0.0.12"), [["127.0.0.12", "127.0.0.12", undefined]]);
});

const missing = installed("go") && installed("openssl") ? undefined : "needs go and openssl";

testUnless(
  missing,
  "the Kubernetes CA verifies the certificate of trustd, but not the certificate of a worker",
  async () => {
    await using folder = await tempDir();
    const { secrets, controlPlane, worker } = await clusterConfigs();
    await using trustd = await startTrustd(controlPlane, `${folder.path}/pki`);
    const service = ["kubernetes.default.svc", "10.96.0.1"];
    const attacker = { ...WORKER, addresses: [...WORKER.addresses, service[1]!] };
    const node = identityOf(worker, attacker, trustd.port);
    await runUntil(node, () => node.identity.current.value !== undefined);
    const { current: { value: state } } = node.identity;
    assert.ok(state && "identity" in state);
    const intermediates = trustd.presented;
    const hosts = ["127.0.0.1", "127.0.0.12", "worker-1", "127.0.0.11", ...service];
    const checks = [
      { crt: state.identity.cert, intermediates, roots: secrets.kubernetesCa.crt, hosts },
      { crt: state.identity.cert, intermediates, roots: secrets.ca.crt, hosts },
      { crt: trustd.presented, intermediates, roots: secrets.ca.crt, hosts },
      { crt: trustd.presented, intermediates, roots: secrets.kubernetesCa.crt, hosts },
    ];
    const own = ["127.0.0.1", "127.0.0.12", "worker-1"];
    const control = ["127.0.0.1", "127.0.0.11"];
    assert.deepEqual(await acceptedByGo(checks), [[], own, control, control]);
    // If two intermediate certificates have the same name, OpenSSL tries only one of them.
    assert.deepEqual(await acceptedByOpenssl(checks.slice(0, 3)), [[], own, control]);
  },
);

Deno.test("a worker with a wrong token or a wrong CA cannot join, and logs which of them is wrong", async () => {
  await using folder = await tempDir();
  const { controlPlane, worker } = await clusterConfigs();
  const foreignWorker = (await clusterConfigs()).worker;
  await using trustd = await startTrustd(controlPlane, `${folder.path}/pki`);
  const withMachine = (machine: Partial<MachineConfig["machine"]>): MachineConfig => ({
    ...worker,
    machine: { ...worker.machine, ...machine },
  });
  for (
    const [config, reason] of [
      [
        withMachine({ token: "aaaaaa.aaaaaaaaaaaaaaaa" }),
        /token does not match this cluster's machine\.token/,
      ],
      [
        foreignWorker,
        /check that this node's machine\.ca, or cluster\.ca if that is empty, matches/,
      ],
      [
        asTalos09(foreignWorker),
        /or cluster\.ca if that is empty, matches the control plane's, and that today/,
      ],
      [withMachine({ token: "" }), /machine\.token is not set/],
      [
        { ...asTalos09(worker), cluster: { ...worker.cluster, ca: { crt: "", key: "" } } },
        /machine\.ca\.crt is not set/,
      ],
    ] as const
  ) {
    const node = identityOf(config, WORKER, trustd.port);
    await runUntil(node, () => node.identity.fault !== undefined);
    assert.match(node.identity.fault ?? "", reason);
    assert.match(node.lines.join("\n"), reason);
    assert.equal(node.identity.current.value, undefined);
  }
  const trustdLog = trustd.lines.join("\n");
  assert.match(trustdLog, /refused 127\.0\.0\.1\d*: Cannot authenticate: the token does not match/);
  assert.ok(!trustdLog.includes(controlPlane.machine.token ?? ""), "a token is never logged");
});
