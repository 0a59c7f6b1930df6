/**
 * Attacks on apid's memory over Connect, by a client with a certificate. As a program, it runs the
 * attack that its argument describes until it is killed, and prints a dot for each connection.
 */
import { Buffer } from "node:buffer";
import { setTimeout as sleep } from "node:timers/promises";
import { dialTls, frameOf } from "$lib/grpc/mod.ts";
import { drained, Http2Session, type Http2Stream } from "$lib/http2/mod.ts";
import type { AttackOrder } from "./attacks.ts";

/** The name of an attack. */
export type ConnectAttackName = keyof typeof CONNECT_ATTACKS;

const CONNECTIONS = 8;
/** Calls on each connection. By turns, they fit in apid's limit on open calls or exceed it. */
const CALLS = [30, 200];
/** The test's backend needs a lot of CPU time for each large reply. */
const CALLS_WITH_LARGE_REPLIES = 4;
/** How long a connection keeps its calls open, in milliseconds. */
const HOLD_MS = 1_500;

const UPLOAD = Buffer.alloc(8 << 20, " ");
const DEEP = Buffer.from("[".repeat(4 << 20) + "]".repeat(4 << 20));
const WIDE = Buffer.from(`{"data":[${"{},".repeat(2 << 20)}{}]}`);
const VALID = Buffer.from(JSON.stringify({ data: Buffer.alloc(5 << 20).toString("base64") }));
const json = (message: object) => Buffer.from(JSON.stringify(message));

/** Opens a call to a method of the machine service. */
type Open = (method: string, type?: string) => Http2Stream;

function send(stream: Http2Stream, body: Uint8Array): void {
  stream.write(body);
  stream.end();
}

/** What one call does. No response is ever read. */
export const CONNECT_ATTACKS = {
  "unfinished uploads": (open) => void open("ApplyConfiguration").write(UPLOAD),
  async "uploads in tiny pieces"(open) {
    const stream = open("ApplyConfiguration");
    for (; !stream.closed; await sleep(0)) {
      if (!stream.write(Uint8Array.of(32))) await drained(stream);
    }
  },
  "deeply nested JSON": (open) => send(open("ApplyConfiguration"), DEEP),
  "JSON with millions of values": (open) => send(open("ApplyConfiguration"), WIDE),
  "large valid JSON": (open) => send(open("ApplyConfiguration"), VALID),
  "unread streams": (open) => send(open("Dmesg", "connect+json"), frameOf(json({}))),
  "replies that expand in JSON": (open) => send(open("Hostname"), json({})),
  "replies with many values": (open) => send(open("Memory"), json({})),
} satisfies Record<string, (open: Open) => void | Promise<void>>;

async function attack(
  { name, port, identity }: AttackOrder<ConnectAttackName>,
  turn: number,
): Promise<void> {
  const socket = await dialTls({ host: "127.0.0.1", port, identity: () => identity! })(10_000);
  const session = new Http2Session("client", socket);
  const open: Open = (method, type = "json") =>
    session.request({
      ":method": "POST",
      ":scheme": "https",
      ":authority": "localhost",
      ":path": `/machine.MachineService/${method}`,
      "content-type": `application/${type}`,
    });
  const calls = name.startsWith("replies") ? CALLS_WITH_LARGE_REPLIES : CALLS[turn % 2]!;
  for (let call = 0; call < calls; call++) void CONNECT_ATTACKS[name](open);
  Deno.stderr.writeSync(Buffer.from("."));
  await sleep(HOLD_MS);
  session.destroy();
}

if (import.meta.main) {
  const order = JSON.parse(Deno.args[0]!);
  await Promise.all(Array.from({ length: CONNECTIONS }, async () => {
    for (let turn = 0;; turn++) await attack(order, turn).catch(() => {});
  }));
}
