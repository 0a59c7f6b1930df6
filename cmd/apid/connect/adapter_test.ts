// @isolated It tests HTTP/2 sessions.
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { setTimeout as sleep } from "node:timers/promises";
import { anyPack } from "@bufbuild/protobuf/wkt";
import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { codeToString } from "@connectrpc/connect/protocol-connect";
import { CLIENT_ROLES, METHODS } from "$lib/access/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { frameOf } from "$lib/grpc/mod.ts";
import { http2Backend, RawClient, until } from "$lib/grpc/testing.ts";
import { hoursMs } from "$lib/pki/mod.ts";
import { TaskEventSchema } from "$proto/machine/machine_pb.ts";
import { startMaintenance } from "../server.ts";
import { backendsAt, connect, plain, TestCluster, withCluster } from "../testing.ts";
import { SERVICES } from "./mod.ts";
import { connectAnswerOf, envelope, JSON_STREAM, messagesIn, post } from "./testing.ts";

const MACHINE = "/machine.MachineService";
const VERSION = `${MACHINE}/Version`;
const RESET = `${MACHINE}/Reset`;
const DMESG = `${MACHINE}/Dmesg`;
const JSON_TYPE = { "content-type": "application/json" };
const PROTO = { "content-type": "application/proto" };
const SECRET = "hunter2";

function clientWith(cluster: TestCluster, role: string, lifetimeMs = hoursMs(1)) {
  return cluster.pki.client(0, lifetimeMs, [role]).then((identity) => connect(cluster, identity));
}

Deno.test("startApid() authorizes every method and role alike over gRPC and Connect", async () => {
  const methods = new Map<string, string>(
    SERVICES.flatMap(({ typeName, methods }) =>
      methods.map(({ name, methodKind }) => [`/${typeName}/${name}`, methodKind] as const)
    ),
  );
  await withCluster(async (cluster) => {
    const codes = new Set<string>();
    for (const role of [...CLIENT_ROLES, "os:impersonator", "os:unknown"]) {
      await using raw = await clientWith(cluster, role);
      for (const path of METHODS.keys()) {
        const { code, message } = (await raw.call(path, frameOf())).status!;
        const isUnary = methods.get(path) === "unary";
        const answers = await Promise.all([
          isUnary ? post(raw, path, "{}") : post(raw, path, envelope("{}"), JSON_STREAM),
          isUnary
            ? post(raw, path, "", PROTO)
            : post(raw, path, frameOf(), { "content-type": "application/connect+proto" }),
        ]);
        // The backend has no methods, so every call that is allowed ends as Unimplemented.
        const expected = { code: codeToString(code), message };
        for (const { error } of answers) assert.deepEqual(error, expected, `${role} ${path}`);
        codes.add(expected.code);
      }
    }
    assert.deepEqual([...codes].sort(), ["permission_denied", "unimplemented"]);
  }, () => ({}));
});

Deno.test("connectAdapter() refuses and logs a forged role before the body arrives", async () => {
  await withCluster(async (cluster) => {
    await using raw = await clientWith(cluster, "os:reader");
    const forged = { "talos-role": "os:admin", "talos-client": "10.0.0.1", "proxyfrom": "a" };
    const answer = await connectAnswerOf(raw.open(RESET, { ...JSON_TYPE, ...forged }));
    assert.deepEqual([answer.status, answer.error?.code], [403, "permission_denied"]);
    await raw.call(RESET, frameOf(), forged);
    const [overConnect = "", overGrpc] = cluster.nodes[0]!.log;
    assert.match(overConnect, /^refused 127\.0\.0\.1: Reset requires os:admin/);
    assert.equal(overConnect, overGrpc);
  });
});

Deno.test("connectAdapter() calls the nodes in the header, unary and streaming", async () => {
  await withCluster(async (_, raw) => {
    const nodes = { nodes: "127.0.0.1,127.0.0.2" };
    const { body } = await post(raw, VERSION, "{}", nodes);
    assert.deepEqual(
      JSON.parse(body.toString()).messages,
      nodes.nodes.split(",").map((tag) => ({ metadata: { hostname: tag }, version: { tag } })),
    );
    const stream = await post(raw, DMESG, envelope("{}"), { ...JSON_STREAM, ...nodes });
    assert.equal(stream.error, undefined);
    assert.equal(messagesIn(stream.body).length, 2 * 3 + 1);
  });
});

const BAD_RESETS: Record<string, [body: string | Uint8Array, message: RegExp]> = {
  "a misspelled field": ['{"systemPartitionToWipe":[]}', /has no field "systemPartitionToWipe"/],
  "a misspelled nested field": [
    `{"systemPartitionsToWipe":[{"lable":"${SECRET}"}]}`,
    /machine\.ResetPartitionSpec has no field "lable"/,
  ],
  "a prototype": ['{"__proto__":{}}', /has no field "__proto__"/],
  "a key that isn't a name": [`{"${SECRET} x":1}`, /not valid JSON/],
  "an unknown enum name": [`{"mode":"${SECRET}"}`, /enum machine\.ResetRequest\.WipeMode/],
  "an unknown enum number": ['{"mode":2}', /does not support value 2 of field 5 \(mode\)/],
  "a wrong type": [`{"graceful":"${SECRET}"}`, /field machine\.ResetRequest\.graceful/],
  "a repeated key": ['{"graceful":true,"graceful":false}', /not valid JSON/],
  "both spellings of a key": [
    '{"systemPartitionsToWipe":[{}],"system_partitions_to_wipe":[]}',
    /repeated value for field/,
  ],
  "a syntax error": [`{"graceful":${SECRET}}`, /not valid JSON/],
  "two documents": ["{}{}", /not valid JSON/],
  "null": ["null", /not valid JSON/],
  "an empty body": ["", /not valid JSON/],
  "invalid UTF-8": [
    Buffer.from('{"systemPartitionsToWipe":[{"label":"\xff"}]}', "latin1"),
    /not valid JSON/,
  ],
  "deep nesting": ["[".repeat(8_000) + "]".repeat(8_000), /not valid JSON/],
  "too many bytes": [`{}${" ".repeat(16 << 10)}`, /exceeds the limit of 16384 bytes/],
};

const BAD_HEADERS: [headers: Record<string, string>, status: number][] = [
  [{ ":method": "GET" }, 405],
  [{ ":method": "OPTIONS", "origin": "https://a", "access-control-request-method": "POST" }, 405],
  [{ ":path": `${RESET}?graceful=true` }, 404],
  [{ "content-type": "application/grpc-web+proto" }, 415],
  [{ "content-type": "application/x-www-form-urlencoded" }, 415],
  [{ "content-type": "text/plain" }, 415],
  [JSON_STREAM, 415],
  [{ "content-encoding": SECRET }, 501],
  [{ "connect-timeout-ms": SECRET }, 400],
  [{ "x-long": "a".repeat(20_000) }, 429],
];

Deno.test("connectAdapter() passes on no invalid reset, and doesn't quote its values", async (t) => {
  let resets = 0;
  const reset = () => {
    resets++;
    return {};
  };
  await withCluster(async (_, raw) => {
    for (const [name, [body, message]] of Object.entries(BAD_RESETS)) {
      await t.step(name, async () => {
        const answer = await post(raw, RESET, body);
        assert.match(answer.error?.message ?? "", message);
        assert.ok(!answer.body.includes(SECRET));
      });
    }
    for (const [headers, status] of BAD_HEADERS) {
      const answer = await post(raw, RESET, "{}", headers);
      assert.equal(answer.status, status, Object.keys(headers).join());
      assert.ok(!answer.body.includes(SECRET));
      assert.equal(answer.headers["access-control-allow-origin"], undefined);
    }
    // Every prefix of a binary request that ends between two fields is a valid request.
    const truncated = { ...PROTO, "content-length": "4" };
    assert.notEqual((await post(raw, RESET, Uint8Array.of(8, 1), truncated)).status, 200);
    assert.equal(resets, 0);
    assert.equal((await post(raw, RESET, '{"graceful":true}')).status, 200);
    assert.equal(resets, 1);
  }, () => ({ reset }));
});

Deno.test("connectAdapter() makes an absent graceful or preserve true, unlike gRPC", async () => {
  const seen: (boolean | undefined)[] = [];
  const see = (value: boolean | undefined) => {
    seen.push(value);
    return {};
  };
  const fields = [[RESET, "graceful", 1], [`${MACHINE}/Upgrade`, "preserve", 2]] as const;
  await withCluster(async (_, raw) => {
    for (const [path, name, number] of fields) {
      await post(raw, path, "{}");
      await post(raw, path, "", PROTO);
      await post(raw, path, `{"${name}":false}`);
      await post(raw, path, Uint8Array.of(number << 3, 0), PROTO);
      await raw.call(path, frameOf());
      assert.deepEqual(seen.splice(0), [true, true, false, false, undefined], name);
    }
  }, () => ({ reset: ({ graceful }) => see(graceful), upgrade: ({ preserve }) => see(preserve) }));
});

// The backend checks enum numbers only for privileged methods, and a Talos node never does.
Deno.test("connectAdapter() refuses an unknown enum number that the backend would accept", async () => {
  await withCluster(async (_, raw) => {
    const path = `${MACHINE}/Containers`;
    assert.equal((await post(raw, path, Uint8Array.of(16, 7), PROTO)).status, 200);
    const { error } = await post(raw, path, '{"driver":7}');
    assert.match(error?.message ?? "", /does not support value 7 of field 2 \(driver\)/);
  }, () => ({ containers: () => ({}) }));
});

Deno.test("connectAdapter() counts the values of a large JSON request before parsing it", async () => {
  await withCluster(
    async (_, raw) => {
      const path = `${MACHINE}/ApplyConfiguration`;
      const nested = await post(raw, path, "[".repeat(1 << 20));
      assert.match(nested.error?.message ?? "", /more than 20000 JSON values/);
      const data = Buffer.alloc(4 << 20).toString("base64");
      const { body } = await post(raw, path, JSON.stringify({ data }));
      assert.deepEqual(JSON.parse(body.toString()), { messages: [{ warnings: [`${4 << 20}`] }] });
    },
    () => ({
      applyConfiguration: ({ data }) => ({ messages: [{ warnings: [`${data.length}`] }] }),
    }),
  );
});

Deno.test("connectAdapter() aborts an upload when one of its messages is invalid", async () => {
  const endings: string[] = [];
  const etcdRecover = async (chunks: AsyncIterable<unknown>) => {
    endings.push(await Array.fromAsync(chunks).then(() => "complete", () => "aborted"));
    return {};
  };
  await withCluster(async (_, raw) => {
    const path = `${MACHINE}/EtcdRecover`;
    const valid = envelope('{"bytes":"AAAA"}');
    assert.equal((await post(raw, path, valid, JSON_STREAM)).error, undefined);
    const compressed = Uint8Array.of(1, ...valid.subarray(1));
    for (const invalid of [envelope('{"byte":""}'), valid.subarray(0, 8), compressed]) {
      assert.ok((await post(raw, path, Buffer.concat([valid, invalid]), JSON_STREAM)).error);
    }
    await until("ended", () => endings.length === 4);
    assert.deepEqual(endings, ["complete", "aborted", "aborted", "aborted"]);
  }, () => ({ etcdRecover }));
});

/** Runs `test` against a backend that echoes each request, with the headers that it asks for. */
async function withEcho(test: (raw: RawClient) => Promise<void>): Promise<void> {
  await using folder = await tempDir();
  const socket = `${folder.path}/echo`;
  const backend = await http2Backend(socket, (stream, headers) => {
    const injected = { "content-encoding": "gzip", "access-control-allow-origin": "*" };
    const own = { "content-type": "application/grpc", "x-got": Object.keys(headers).join() };
    stream.respond({ ...own, ...injected }, { waitForTrailers: true });
    const trailers = { "grpc-status": headers["x-status"] ?? "0" };
    stream.on("wantTrailers", () => stream.sendTrailers(trailers));
    if (headers["x-reply"] === undefined) stream.pipe(stream);
    else stream.resume().end(Buffer.from(String(headers["x-reply"]), "hex"));
  });
  try {
    await withCluster((_, raw) => test(raw), plain, { backends: backendsAt(socket) });
  } finally {
    await backend.close();
  }
}

Deno.test("connectAdapter() passes binary messages unchanged, but no protocol headers", async () => {
  await withEcho(async (raw) => {
    // An unknown field, and a known one with the wrong wire type.
    const message = Buffer.of(120, 1, 10, 0);
    const { body, headers } = await post(raw, RESET, message, {
      ...PROTO,
      "grpc-encoding": "gzip",
    });
    const gracefulByDefault = Buffer.of(8, 1);
    assert.deepEqual(body, Buffer.concat([gracefulByDefault, message]));
    assert.doesNotMatch(String(headers["x-got"]), /grpc-encoding/);
    assert.equal(headers["content-encoding"] ?? headers["access-control-allow-origin"], undefined);
  });
});

Deno.test("connectAdapter() reports a node's invalid reply as an error", async () => {
  await withEcho(async (raw) => {
    const replies = {
      "no message": "",
      "two messages": "00000000000000000000",
      "compressed": "0100000000",
      "not protobuf": "0000000001ff",
      "wrong wire type": "00000000020800",
    };
    for (const [name, hex] of Object.entries(replies)) {
      assert.equal(
        (await post(raw, VERSION, "{}", { "x-reply": hex })).error?.code,
        "internal",
        name,
      );
    }
  });
});

Deno.test("connectAdapter() reports the call's status when it fails in the middle of a message", async () => {
  await withEcho(async (raw) => {
    const halfMessage = { ...JSON_STREAM, "x-reply": "000000000212" };
    const late = { ...halfMessage, "x-status": String(Code.DeadlineExceeded) };
    assert.equal((await post(raw, DMESG, envelope("{}"), late)).error?.code, "deadline_exceeded");
    const { error } = await post(raw, DMESG, envelope("{}"), halfMessage);
    assert.match(error?.message ?? "", /truncated/);
  });
});

Deno.test("connectAdapter() converts a reply to JSON only if it has few enough values", async () => {
  const messages = Array.from({ length: 100_000 }, () => ({}));
  await withCluster(async (_, raw) => {
    assert.match((await post(raw, VERSION, "{}")).error?.message ?? "", /too many values/);
    assert.equal((await post(raw, VERSION, "", PROTO)).body.length, 200_000);
  }, () => ({ version: () => ({ messages }) }));
});

Deno.test("connectAdapter() converts events to JSON, and continues after an unknown one", async () => {
  const known = anyPack(TaskEventSchema, create(TaskEventSchema, { task: "boot" }));
  const unknown = { typeUrl: "talos/runtime/machine.NewEvent", value: known.value };
  await withCluster(async (_, raw) => {
    const { body } = await post(raw, `${MACHINE}/Events`, envelope("{}"), JSON_STREAM);
    assert.deepEqual(messagesIn(body).map((text) => JSON.parse(text)), [
      { data: { "@type": unknown.typeUrl } },
      { data: { "@type": known.typeUrl, task: "boot" } },
      { error: { code: "not_found", message: "no more" } },
    ]);
  }, () => ({
    async *events() {
      yield* [{ data: unknown }, { data: known }];
      throw new ConnectError("no more", Code.NotFound);
    },
  }));
});

/** A machine service with an endless kernel log. */
function endless(bytes: number, pauseMs?: number) {
  const log = { sent: 0, open: 0 };
  async function* dmesg() {
    log.open++;
    try {
      for (;; log.sent++) {
        yield { bytes: new Uint8Array(bytes) };
        if (pauseMs) await sleep(pauseMs);
      }
    } finally {
      log.open--;
    }
  }
  return { log, machine: () => ({ dmesg }) };
}

Deno.test("connectAdapter() stops reading a stream that its client doesn't read", async () => {
  const { log, machine } = endless(16 << 10);
  await withCluster(async (_, raw) => {
    const stream = raw.open(DMESG, JSON_STREAM).pause();
    stream.end(envelope("{}"));
    await until("sending", () => log.sent > 0);
    await sleep(1_000);
    assert.ok(log.sent < 64, `the backend has sent ${log.sent} messages`);
    stream.destroy();
    await until("canceled", () => log.open === 0);
  }, machine);
});

Deno.test("connectAdapter() ends a stream at its deadline, and when the certificate expires", async () => {
  const { log, machine } = endless(1, 20);
  await withCluster(async (cluster, raw) => {
    const timeout = { ...JSON_STREAM, "connect-timeout-ms": "100" };
    assert.equal(
      (await post(raw, DMESG, envelope("{}"), timeout)).error?.code,
      "deadline_exceeded",
    );
    await using expiring = await clientWith(cluster, "os:reader", 3_000);
    const { error } = await post(expiring, DMESG, envelope("{}"), JSON_STREAM);
    assert.match(`${error?.code} ${error?.message}`, /^unauthenticated .* expired/);
    await until("canceled", () => log.open === 0);
  }, machine);
});

Deno.test("connectAdapter() counts unfinished requests toward the memory limit, but not finished ones", async () => {
  await withCluster(
    async (cluster, raw) => {
      const path = `${MACHINE}/ApplyConfiguration`;
      const { log } = cluster.nodes[0]!;
      const body = " ".repeat(100_000);
      for (let call = 0; call < 20; call++) {
        assert.equal((await post(raw, path, `{}${body}`)).status, 200);
        assert.equal((await post(raw, path, `{${body}`)).status, 400);
        assert.equal((await post(raw, VERSION, body)).status, 429);
      }
      assert.deepEqual([...log], []);
      for (let call = 0; call < 5; call++) raw.open(path, JSON_TYPE).write(body);
      await until("dropped", () => log.some((line) => line.includes("sending too much data")));
    },
    () => ({ applyConfiguration: () => ({}) }),
    { limits: { waitingBytes: 1_500_000 } },
  );
});

Deno.test("startMaintenance() doesn't accept Connect", async () => {
  await withCluster(async ({ pki }) => {
    const identity = await pki.server();
    const options = { host: "127.0.0.1", port: 0, identity, log() {} };
    const api = await startMaintenance({ ...options, backends: backendsAt("/nonexistent") });
    await using raw = await RawClient.connect({ host: "127.0.0.1", port: api.port, identity: {} });
    assert.equal((await post(raw, VERSION, "{}")).status, 415);
    await api.close();
  });
});
