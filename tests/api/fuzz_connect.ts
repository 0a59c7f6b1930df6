/** Generators of invalid Connect calls. */
import { Buffer } from "node:buffer";
import { broken, frame, joined, protobufLike } from "./fuzz_bytes.ts";
import type { Random } from "./fuzz_random.ts";
import type { Maker } from "./fuzz_types.ts";
import { SERVICES } from "../../cmd/apid/connect/mod.ts";

const METHODS = new Map(
  SERVICES.flatMap(({ typeName, methods }) =>
    methods.map((method) => [`/${typeName}/${method.name}` as string, method] as const)
  ),
);

/** Returns a generator that sends one message with the content type that its method needs. */
function oneMessage(
  codec: "json" | "proto",
  make: (random: Random, fields: readonly string[]) => string | Uint8Array,
  rest: Omit<ReturnType<Maker>, "body"> = {},
): Maker {
  return ({ random, path }) => {
    const method = METHODS.get(path);
    const fields = method?.input.fields.map(({ jsonName }) => jsonName) ?? [];
    const message = Uint8Array.from(Buffer.from(make(random, fields)));
    const isUnary = method?.methodKind === "unary";
    const type = `application/${isUnary ? "" : "connect+"}${codec}`;
    const headers = { "content-type": type, ...rest.headers };
    return { ...rest, headers, body: isUnary ? message : frame(message) };
  };
}

const FAILS = { mustFail: true } as const;
const STREAM = { "content-type": "application/connect+json" };
const VALUES = [
  ...["null", "true", "-1", "1e999", "0.5", "18446744073709551616"],
  ...['""', '"\\ud800"', '"NaN"', "[]", "[null]", "[[]]", "{}", '{"@type":"a"}'],
] as const;

/** Generators by kind. */
export const CONNECT_MAKERS: Record<string, Maker> = {
  "Connect: random bytes": oneMessage("json", (random) => random.bytes(3, 600), FAILS),
  "Connect: like protobuf": oneMessage("proto", (random) => protobufLike(random)),
  "Connect: broken protobuf": oneMessage("proto", broken, FAILS),
  "Connect: unknown field": oneMessage("json", () => '{"noSuchField":1}', FAILS),
  "Connect: odd values": oneMessage("json", (random, fields) => {
    const members = fields.map((name) => `"${name}":${VALUES[random.int(0, VALUES.length)]}`);
    return `{${members.filter(() => random.int(0, 2) === 0)}}`;
  }),
  "Connect: deep JSON": oneMessage("json", (random, [field = "a"]) => {
    const depth = random.pick([200, 1_000, 100_000]);
    return `{"${field}":`.repeat(depth) + "1" + "}".repeat(depth);
  }, FAILS),
  "Connect: compressed": oneMessage("json", () => "{}", {
    ...FAILS,
    headers: { "content-encoding": "gzip" },
  }),
  "Connect: hardly any time": oneMessage("json", () => "{}", {
    headers: { "connect-timeout-ms": "1" },
  }),
  "Connect: odd nodes": oneMessage("json", () => "{}", { headers: { nodes: "127.0.0.1:1,a b" } }),
  "Connect: reset": oneMessage("json", () => "{", { reset: true }),
  "Connect: odd envelope": ({ random }) => {
    const message = new TextEncoder().encode("{}");
    const body = random.pick([
      frame(message, random.int(1, 256)),
      frame(message, 0, 0xffff_ffff),
      joined(frame(message), Uint8Array.of(0, 0)),
    ]);
    return { ...FAILS, headers: STREAM, body };
  },
};
