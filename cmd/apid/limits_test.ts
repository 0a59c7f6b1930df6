/** The limits on the memory and the time that clients can use. */
import assert from "node:assert/strict";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { concatBytes } from "$lib/codec/bytes.ts";
import { frameOf } from "$lib/grpc/mod.ts";
import { answerOf, until } from "$lib/grpc/testing.ts";
import { DataSchema } from "$proto/common/common_pb.ts";
import {
  EtcdRecoverResponseSchema,
  VersionResponseSchema,
  VersionSchema,
} from "$proto/machine/machine_pb.ts";
import { connect, type MachineOf, plain, withCluster } from "./testing.ts";

const EMPTY = frameOf(new Uint8Array(0));
const VERSION = "/machine.MachineService/Version";

Deno.test("startApid() refuses a fan-out call that needs too much memory, and frees the memory of finished calls", async () => {
  let length = 2_000;
  const machineOf: MachineOf = () => ({
    version: () => ({
      messages: [create(VersionSchema, { version: { tag: "x".repeat(length) } })],
    }),
  });
  await withCluster(
    async (_, raw) => {
      const call = () => raw.call(VERSION, EMPTY, { nodes: "127.0.0.1,127.0.0.2" });
      const { status } = await call();
      assert.equal(status?.code, Code.ResourceExhausted);
      assert.equal(
        status.message,
        "Cannot finish call: concurrent calls exceed the memory limit of 3000 bytes",
      );
      length = 500;
      for (let calls = 0; calls < 5; calls++) assert.equal((await call()).status?.code, 0);
    },
    machineOf,
    { heldBytes: 3_000 },
  );
});

Deno.test("startApid() resets a larger, unread fan-out call to free memory for a new one", async () => {
  let length = 200_000;
  const machineOf: MachineOf = () => ({
    version: () => ({
      messages: [create(VersionSchema, { version: { tag: "x".repeat(length) } })],
    }),
  });
  await withCluster(
    async (cluster, raw) => {
      const nodes = "127.0.0.1";
      await using slow = await connect(cluster, cluster.client);
      const stream = slow.open(VERSION, { nodes });
      stream.end(EMPTY);
      await new Promise((resolve) => stream.once("response", resolve));
      length = 150_000;
      assert.equal((await raw.call(VERSION, EMPTY, { nodes })).status?.code, 0);
      await until("ended", () => stream.closed);
      assert.notEqual(stream.rstCode, 0);
    },
    machineOf,
    { heldBytes: 300_000 },
  );
});

Deno.test("startApid() ends a call when a node streams messages that need too much memory", async () => {
  let length = 200_000;
  const machineOf: MachineOf = () => ({
    async *dmesg() {
      for (let message = 0; message < 5; message++) yield { bytes: new Uint8Array(length) };
    },
  });
  await withCluster(
    async (_, raw) => {
      const call = () => raw.call("/machine.MachineService/Dmesg", EMPTY, { nodes: "127.0.0.2" });
      assert.equal((await call()).status?.code, Code.ResourceExhausted);
      length = 50_000;
      for (let calls = 0; calls < 5; calls++) assert.equal((await call()).messages.length, 5);
    },
    machineOf,
    { heldBytes: 100_000 },
  );
});

Deno.test("startApid() forwards calls to a node while another client has the maximum number open there", async () => {
  const machineOf: MachineOf = (host) => ({
    ...plain(host),
    async *dmesg() {
      yield { bytes: new Uint8Array(1) };
      await new Promise(() => {});
    },
  });
  await withCluster(async (cluster, raw) => {
    const nodes = "127.0.0.2";
    await using busy = await connect(cluster, cluster.client);
    const streams = Array.from({ length: 256 }, () => {
      const stream = busy.open("/machine.MachineService/Dmesg", { nodes });
      stream.end(EMPTY);
      return stream;
    });
    await Promise.all(
      streams.map((stream) => new Promise((resolve) => stream.once("data", resolve))),
    );
    const { messages } = await raw.call(VERSION, EMPTY, { nodes, "grpc-timeout": "10S" });
    const [element] = fromBinary(VersionResponseSchema, messages[0]!).messages;
    assert.equal(element?.metadata?.error, "");
  }, machineOf);
});

Deno.test("startApid() refuses a 16 KiB fan-out request for a method without uploads", async () => {
  await withCluster(async (_, raw) => {
    const body = frameOf(Uint8Array.of(122, 128, 128, 1, ...new Uint8Array(16_384)));
    const { status } = await raw.call(VERSION, body, { nodes: "127.0.0.1" });
    assert.equal(status?.code, Code.ResourceExhausted);
  });
});

Deno.test("startApid() forwards a snapshot that is larger than the memory limit for fan-out calls", async () => {
  let received = 0;
  const machineOf: MachineOf = () => ({
    async etcdRecover(requests) {
      for await (const { bytes } of requests) received += bytes.length;
      return { messages: [{}] };
    },
  });
  const part = toBinary(DataSchema, create(DataSchema, { bytes: new Uint8Array(10_000) }));
  const snapshot = concatBytes(Array<Uint8Array>(50).fill(frameOf(part)));
  await withCluster(
    async (_, raw) => {
      const path = "/machine.MachineService/EtcdRecover";
      const { messages, status } = await raw.call(path, snapshot, { nodes: "127.0.0.2" });
      assert.equal(status?.code, 0);
      const [element] = fromBinary(EtcdRecoverResponseSchema, messages[0]!).messages;
      assert.equal(element?.metadata?.hostname, "127.0.0.2");
      assert.equal(element.metadata.error, "");
      assert.equal(received, 500_000);
    },
    machineOf,
    { heldBytes: 100_000 },
  );
});

Deno.test("startApid() ends a fan-out call at its deadline while the client is still sending", async () => {
  await withCluster(async (_, raw) => {
    const began = performance.now();
    const stream = raw.open(VERSION, { nodes: "127.0.0.2", "grpc-timeout": "1m" });
    const answer = answerOf(stream);
    const sending = setInterval(() => stream.write(new Uint8Array(100)), 20);
    assert.equal((await answer).status?.code, Code.DeadlineExceeded);
    clearInterval(sending);
    assert.ok(performance.now() - began < 8_000);
  });
});

for (
  const [what, body, code] of [
    ["a message over the limit", frameOf(new Uint8Array(1_001)), Code.ResourceExhausted],
    ["a length prefix of 1 GiB", Uint8Array.of(0, 64, 0, 0, 0, 1), Code.ResourceExhausted],
    ["half a message", Uint8Array.of(0, 0, 0, 0, 9, 1), Code.InvalidArgument],
    ["an unknown flag", Uint8Array.of(9, 0, 0, 0, 0), Code.Internal],
  ] as const
) {
  for (const nodes of [undefined, "127.0.0.2"]) {
    Deno.test(`startApid() returns ${Code[code]} to ${what}, nodes ${nodes}, and keeps running`, async () => {
      await withCluster(
        async (_, raw) => {
          const headers = nodes === undefined ? {} : { nodes };
          assert.equal((await raw.call(VERSION, body, headers)).status?.code, code);
          assert.equal((await raw.call(VERSION, EMPTY, headers)).status?.code, 0);
        },
        plain,
        { messageBytes: 1_000 },
      );
    });
  }
}
