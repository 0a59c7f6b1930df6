import assert from "node:assert/strict";
import {
  type BlockKind,
  FieldCollector,
  HeaderDecoder,
  HeaderEncoder,
  type OutgoingFields,
} from "./headers.ts";
import { huffmanText } from "./hpack_tables.ts";
import { Http2Error } from "./wire.ts";

function read(decoder: HeaderDecoder, block: Uint8Array, kind: BlockKind = "request") {
  const collector = new FieldCollector(kind, 1 << 16);
  decoder.decode(block, collector);
  return collector;
}

Deno.test("HeaderDecoder decodes the Huffman-coded requests of RFC 7541, appendix C.4", () => {
  const decoder = new HeaderDecoder();
  const first = {
    ":method": "GET",
    ":scheme": "http",
    ":path": "/",
    ":authority": "www.example.com",
  };
  const cases = [
    ["828684418cf1e3c2e5f23a6ba0ab90f4ff", first],
    ["828684be5886a8eb10649cbf", { ...first, "cache-control": "no-cache" }],
    ["828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf", {
      ...first,
      ":scheme": "https",
      ":path": "/index.html",
      "custom-key": "custom-value",
    }],
  ] as const;
  for (const [hex, want] of cases) {
    assert.deepEqual({ ...read(decoder, Uint8Array.fromHex(hex)).fields }, want);
  }
});

const BROKEN: readonly (readonly [what: string, hex: string])[] = [
  ["index 0", "80"],
  ["an index past both tables", "ff00"],
  ["an index that does not end", "ffffffff"],
  ["a huge index", "ffffffffff7f"],
  ["a name that is cut off", "400a637573"],
  ["a value that is cut off", "4001610a62"],
  ["a table larger than allowed", "3fe2ff01"],
  ["a table size update after the first field", "8220"],
  ["a Huffman string with zeros as padding", "4001618118"],
  ["a Huffman string with more than 7 bits of padding", "400161843fffffff"],
  ["a Huffman string that contains EOS", "40016185fffffffc7f"],
];
for (const [what, hex] of BROKEN) {
  Deno.test(`HeaderDecoder rejects ${what}`, () => {
    assert.throws(() => read(new HeaderDecoder(), Uint8Array.fromHex(hex)), Http2Error);
  });
}

Deno.test("HeaderDecoder either decodes or rejects a block that is truncated or has a flipped bit", () => {
  const block = Uint8Array.fromHex(
    "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf".replace("bf", "84"),
  );
  const survives = (bytes: Uint8Array): void => {
    try {
      read(new HeaderDecoder(), bytes);
    } catch (error) {
      assert.ok(error instanceof Http2Error, String(error));
    }
  };
  for (let length = 0; length < block.length; length++) survives(block.subarray(0, length));
  for (let bit = 0; bit < block.length * 8; bit++) {
    const changed = block.slice();
    changed[bit >> 3]! ^= 1 << (bit & 7);
    survives(changed);
  }
});

Deno.test("huffmanText() decodes the examples of RFC 7541", () => {
  assert.equal(huffmanText(Uint8Array.fromHex("f1e3c2e5f23a6ba0ab90f4ff")), "www.example.com");
  const date = "d07abe941054d444a8200595040b8166e082a62d1bff";
  assert.equal(huffmanText(Uint8Array.fromHex(date)), "Mon, 21 Oct 2013 20:13:21 GMT");
});

Deno.test("HeaderDecoder reads the blocks of HeaderEncoder after evictions and a smaller table size", () => {
  const encoder = new HeaderEncoder();
  const decoder = new HeaderDecoder();
  for (let round = 0; round < 500; round++) {
    if (round === 200) encoder.resize(100);
    if (round === 300) encoder.resize(4_096);
    const fields: OutgoingFields = {
      "grpc-timeout": `${round}m`,
      ":path": `/service.${round % 7}/Method${round % 60}`,
      ":method": "POST",
      ":scheme": "https",
      "content-type": "application/grpc",
      token: "secret",
      nodes: ["a", `b${round % 50}`],
      "x-long": "v".repeat(round * 3),
      "x-none": undefined,
      "x-bytes": "\xff\x80",
    };
    const { fields: got, fault } = read(decoder, encoder.block(fields));
    assert.equal(fault, undefined);
    assert.deepEqual({ ...got }, {
      "grpc-timeout": `${round}m`,
      ":path": fields[":path"],
      ":method": "POST",
      ":scheme": "https",
      "content-type": "application/grpc",
      token: "secret",
      nodes: `a, b${round % 50}`,
      "x-long": fields["x-long"],
      "x-bytes": "\xff\x80",
    });
  }
});

Deno.test("HeaderEncoder encodes a repeated field in one byte, but never indexes a secret", () => {
  const encoder = new HeaderEncoder();
  const fields = { ":path": "/a.B/C", te: "trailers" };
  encoder.block(fields);
  assert.equal(encoder.block(fields).length, 2);
  assert.equal(encoder.block({ token: "abc" }).length, encoder.block({ token: "abc" }).length);
  assert.equal(encoder.block({ token: "abc" })[0], 0x10);
});

Deno.test("HeaderEncoder rejects a value that would start another field", () => {
  assert.throws(() => new HeaderEncoder().block({ "x-a": "1\r\nx-b: 2" }), /header "x-a"/);
});

type Fields = readonly (readonly [name: string, value: string])[];

const MALFORMED: readonly (readonly [string, BlockKind, Fields, RegExp])[] = [
  ["an upper-case name", "request", [["X-A", "1"]], /"X-A" is malformed/],
  ["an empty name", "request", [["", "1"]], /"" is malformed/],
  ["a value with a line end", "request", [["x-a", "1\n2"]], /"x-a" is malformed/],
  ["a path with a trailing space", "request", [[":path", "/ "]], /":path" is malformed/],
  ["a connection field", "request", [["connection", "close"]], /connection is not allowed/],
  ["a te field other than trailers", "request", [["te", "gzip"]], /te is not trailers/],
  ["a pseudo-field twice", "request", [[":path", "/"], [":path", "/"]], /is repeated/],
  ["a pseudo-field after a regular field", "request", [["x-a", "1"], [":path", "/"]], /follows/],
  ["a pseudo-field of a response", "request", [[":status", "200"]], /is unknown/],
  ["a pseudo-field in trailers", "trailers", [[":path", "/"]], /is unknown/],
  ["no method", "request", [[":scheme", "http"], [":path", "/"]], /is missing/],
  ["no scheme", "request", [[":method", "POST"], [":path", "/"]], /is missing/],
  ["no path", "request", [[":method", "POST"], [":scheme", "http"]], /is missing/],
  ["no status", "response", [["x-a", "1"]], /:status is missing/],
];
for (const [what, kind, fields, why] of MALFORMED) {
  Deno.test(`FieldCollector rejects ${what} as malformed`, () => {
    const collector = new FieldCollector(kind, 1_000);
    for (const [name, value] of fields) collector.add({ name, value });
    assert.match(collector.complete() ?? "", why);
  });
}

Deno.test("FieldCollector removes spaces around the values of fields", () => {
  const collector = new FieldCollector("request", 1_000);
  for (const value of [" 10.0.0.1", "10.0.0.2\t ", "  ", "a\u00a0"]) {
    collector.add({ name: "nodes", value });
  }
  assert.equal(collector.fault, undefined);
  assert.equal(collector.fields["nodes"], "10.0.0.1, 10.0.0.2, , a\u00a0");
});

Deno.test("FieldCollector stores no more than its limit", () => {
  const collector = new FieldCollector("request", 1_000);
  for (let i = 0; i < 100; i++) {
    collector.add({ name: `x-${i}`, value: "v".repeat(100) });
  }
  assert.equal(collector.overflowed, true);
  assert.ok(Object.keys(collector.fields).length < 10);
});

Deno.test("HeaderEncoder rejects a line end in a field that had a valid value before", () => {
  const encoder = new HeaderEncoder();
  encoder.block({ "x-a": "1" });
  assert.throws(() => encoder.block({ "x-a": "1\n2" }), /its value contains a line break/);
});

Deno.test("FieldCollector treats the names of Object's properties like other names", () => {
  const collector = new FieldCollector("trailers", 1 << 16);
  collector.add({ name: "__proto__", value: "1" });
  collector.add({ name: "constructor", value: "2" });
  assert.deepEqual(Object.entries(collector.fields), [["__proto__", "1"], ["constructor", "2"]]);
});
