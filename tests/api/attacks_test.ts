/** Tests the bundled apid and trustd under memory exhaustion attacks, with a node's limits. */
// @size ci, long
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "@connectrpc/connect";
import type { TrustdSettings } from "$lib/daemon/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { frameOf, type Identity, serveUnix, tlsTransport } from "$lib/grpc/mod.ts";
import { RawClient, TestPki, until } from "$lib/grpc/testing.ts";
import { hoursMs } from "$lib/pki/mod.ts";
import { NODE_FILES, roleCommand } from "$lib/role/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { JSON_REPLY_BYTES, MAX_REPLY_VALUES } from "../../cmd/apid/connect/codec.ts";
import { compiledRole, Program } from "../../cmd/apid/testing/programs.ts";
import { memoryLimitBytes } from "../../cmd/machined/process/rights.ts";
import { buildStamp, bundleNode } from "../../mkimage/bundle.ts";
import type { AttackName, AttackOrder } from "./attacks.ts";
import { CONNECT_ATTACKS } from "./connect_attacks.ts";
import { anonymousMib, MemoryGroup } from "./memory_limit.ts";

const LONG = Deno.env.get("TEST_SIZE") === "long";
const ATTACK_MS = LONG ? 30_000 : 1_000;
const TOKEN = "abcdef.0123456789abcdef";
const pki = await TestPki.create();
const identity = await pki.server();
const admin = await pki.client();
const reader = await pki.client(0, hoursMs(24), ["os:reader"]);

const bundles = await Deno.makeTempDir();
addEventListener("unload", () => Deno.removeSync(bundles, { recursive: true }));
await bundleNode(bundles, await buildStamp(), ["apid", "trustd"]);

const DURING_HANDSHAKE: readonly AttackName[] = [
  "silent connections",
  "unfinished ClientHellos",
  "endless ClientHellos",
  "unfinished client certificates",
];
const WITH_ANY_CLIENT: readonly AttackName[] = ["finished handshakes", "unfinished header blocks"];
const ALL: readonly AttackName[] = [
  ...DURING_HANDSHAKE,
  ...WITH_ANY_CLIENT,
  "endless TLS messages after the handshake",
  "requests whose responses are not read",
  "pings whose answers are not read",
];

interface Target {
  readonly role: "apid" | "trustd";
  readonly settings: unknown;
  readonly attacks: readonly AttackName[];
  /** The credentials of an honest client, and its call, which gets one of `codes`. */
  readonly client: Partial<Identity>;
  readonly call: { path: string; headers?: Record<string, string>; codes: readonly number[] };
}

const TARGETS: Readonly<Record<string, Target>> = {
  "apid": {
    role: "apid",
    settings: { mode: "node", identity },
    attacks: [...DURING_HANDSHAKE, ...WITH_ANY_CLIENT],
    client: admin,
    call: { path: "/machine.MachineService/Version", codes: [0] },
  },
  "apid in maintenance mode": {
    role: "apid",
    settings: { mode: "maintenance", identity },
    attacks: ALL,
    client: {},
    call: { path: "/machine.MachineService/ApplyConfiguration", codes: [0] },
  },
  "trustd": {
    role: "trustd",
    settings: {
      ca: pki.ca,
      acceptedCas: pki.ca.crt,
      certificate: { crt: identity.cert, key: identity.key },
      token: TOKEN,
      reserved: { names: [], domains: [], networks: [] },
      files: {},
      lifetimeMs: hoursMs(1),
    } satisfies TrustdSettings,
    attacks: ALL,
    client: {},
    // The empty request is invalid (3), or over the rate limit of its address (8).
    call: {
      path: "/securityapi.SecurityService/Certificate",
      headers: { token: TOKEN },
      codes: [3, 8],
    },
  },
};

/** Starts a daemon with the command and the memory limit of a node, and a machined for it. */
async function start({ role, settings }: Target) {
  await using stack = new AsyncDisposableStack();
  const { path } = stack.use(await tempDir());
  const machined = await serveUnix(`${path}/machined`, (router) =>
    router.service(MachineService, {
      version: () => ({}),
      applyConfiguration: () => ({}),
      // The most expensive replies that apid still converts to JSON.
      hostname: () => ({ messages: [{ hostname: "\x01".repeat(JSON_REPLY_BYTES - 100) + "€" }] }),
      memory: () => ({ messages: Array(MAX_REPLY_VALUES / 4).fill({}) }),
      async *dmesg(_, { signal }) {
        while (!signal.aborted) yield { bytes: new Uint8Array(32 << 10) };
      },
      async *logs(_, { signal }) {
        for (; !signal.aborted; await sleep(20)) yield { bytes: Uint8Array.of(10) };
      },
    }));
  stack.defer(() => machined.close());
  const group = stack.use(await MemoryGroup.create(memoryLimitBytes(role)));
  const sockets = ["socket", "router-socket", "machined"].map((name) =>
    `--${name}=${path}/${name}`
  );
  const own = role === "apid"
    ? [...sockets, `--maintenance=${path}/machined`]
    : [`--exchange=${path}`];
  const flags = ["--host=127.0.0.1", "--port=0", ...own];
  const args = roleCommand(role, flags).args
    .map((arg) => arg === NODE_FILES.bundle ? `${bundles}/node.js` : arg);
  const command = compiledRole(role, flags) ?? [Deno.execPath(), ...args];
  const daemon = stack.use(new Program([...group.launcher, ...command]));
  await daemon.line(settings);
  const listening = /listening on 127\.0\.0\.1:(\d+)/;
  await until("listening", () => listening.test(daemon.log));
  const port = Number(listening.exec(daemon.log)?.[1]);
  return Object.assign(stack.move(), { daemon, port, isEnforced: group.path !== undefined });
}

/** Makes the call of an honest client on a new connection. */
async function callOnce({ client, call }: Target, port: number): Promise<boolean> {
  try {
    await using raw = await RawClient.connect({ host: "127.0.0.1", port, identity: client });
    const { status } = await raw.call(call.path, frameOf(), call.headers);
    return status !== undefined && call.codes.includes(status.code);
  } catch {
    return false;
  }
}

/** Follows a log as an administrator. */
function followLog(port: number) {
  const transport = tlsTransport({ host: "127.0.0.1", port, ...admin });
  const log = { lines: 0, error: undefined as unknown, [Symbol.dispose]: () => transport.close() };
  const lines = createClient(MachineService, transport).logs({ id: "machined", follow: true });
  (async () => {
    for await (const _ of lines) log.lines++;
  })().catch((error) => log.error = error);
  return log;
}

/** Runs an attack. Returns the peak memory of the daemon, and how new honest clients fared. */
async function underAttack(target: Target, pid: number, order: AttackOrder<string>) {
  const script = `tests/api/${order.name in CONNECT_ATTACKS ? "connect_attacks" : "attacks"}.ts`;
  await using attacker = new Program([
    Deno.execPath(),
    "run",
    "-A",
    "--quiet",
    script,
    JSON.stringify(order),
  ]);
  await until("attacking", () => attacker.log !== "");
  const result = { peakMib: 0, calls: 0, served: 0 };
  const end = performance.now() + ATTACK_MS;
  const goesOn = () => performance.now() < end || (result.served === 0 && result.calls < 5);
  const measure = async () => {
    for (; goesOn(); await sleep(25)) {
      result.peakMib = Math.max(result.peakMib, await anonymousMib(pid).catch(() => Infinity));
    }
  };
  const call = async () => {
    for (; goesOn(); await sleep(200)) {
      if (await callOnce(target, order.port)) result.served++;
      result.calls++;
    }
  };
  await Promise.all([measure(), call()]);
  assert.match(attacker.log, /^\.+$/);
  return { ...result, connections: attacker.log.length };
}

for (const [name, target] of Object.entries(TARGETS)) {
  Deno.test(`${name} keeps its memory limit and serves clients under attack`, async (t) => {
    await using node = await start(target);
    const { daemon, port } = node;
    const limitMib = memoryLimitBytes(target.role) >> 20;
    const hasClients = target.client === admin;
    using log = hasClients ? followLog(port) : undefined;
    if (log) await until("following", () => log.lines > 0);
    for (const [index, attack] of target.attacks.entries()) {
      const manyAddresses = index % 2 === (LONG ? 0 : 1);
      const from = manyAddresses ? "many addresses" : "the address of the clients";
      const passed = await t.step(`${attack} from ${from}`, async () => {
        const order = {
          name: attack,
          port,
          manyAddresses,
          ...hasClients && { identity: reader },
        };
        const { peakMib, calls, served, connections } = await underAttack(
          target,
          daemon.pid,
          order,
        );
        // deno-lint-ignore no-console
        console.log(
          `${Math.round(peakMib)} of ${limitMib} MiB${node.isEnforced ? " (enforced)" : ""}, ` +
            `${connections} connections, ${served} of ${calls} new clients served`,
        );
        assert.ok(peakMib < limitMib, daemon.log.slice(-500));
        assert.ok(served > 0, daemon.log.slice(-500));
        if (!log) return;
        const { lines } = log;
        await until("continued", () => log.lines > lines || log.error !== undefined);
        assert.ifError(log.error);
      });
      if (!passed) return;
    }
    assert.equal(await daemon.stop(), 0);
  });
}

Deno.test("apid keeps its memory limit and serves clients under attack over Connect", async (t) => {
  const target = TARGETS["apid"]!;
  await using node = await start(target);
  const { daemon, port } = node;
  const limitMib = memoryLimitBytes("apid") >> 20;
  for (const name of Object.keys(CONNECT_ATTACKS)) {
    const passed = await t.step(name, async () => {
      const order = { name, port, manyAddresses: false, identity: admin };
      const { peakMib, calls, served } = await underAttack(target, daemon.pid, order);
      // deno-lint-ignore no-console
      console.log(
        `${Math.round(peakMib)} of ${limitMib} MiB, ${served} of ${calls} clients served`,
      );
      assert.ok(peakMib < limitMib, daemon.log.slice(-500));
      assert.ok(served > 0, daemon.log.slice(-500));
    });
    if (!passed) return;
  }
  assert.doesNotMatch(daemon.log, /cannot serve a Connect call/);
  assert.equal(await daemon.stop(), 0);
});

for (const [name, clients] of [["apid", 400], ["trustd", 200]] as const) {
  Deno.test(`${name} answers ${clients} clients that connect at once from one address`, async () => {
    const target = TARGETS[name]!;
    await using node = await start(target);
    const calls = Array.from({ length: clients }, () => callOnce(target, node.port));
    assert.equal((await Promise.all(calls)).filter(Boolean).length, clients, node.daemon.log);
  });
}
