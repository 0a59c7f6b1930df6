import assert from "node:assert/strict";
import { decodeMessage, encodeMessage, readStatus, statusHeaders } from "./status.ts";

for (
  const [text, wire] of [
    ["plain text, as it is", "plain text, as it is"],
    ["100%", "100%25"],
    ["Zürich\n", "Z%C3%BCrich%0A"],
    ["snow ☃", "snow %E2%98%83"],
  ] as const
) {
  Deno.test(`encodeMessage() encodes ${JSON.stringify(text)} as ${wire}, and decodeMessage() reverts it`, () => {
    assert.equal(encodeMessage(text), wire);
    assert.equal(decodeMessage(wire), text);
  });
}

for (const text of ["x", "ü", "😀"]) {
  Deno.test(`encodeMessage() truncates a long message of ${text} to less than 7,600 bytes`, () => {
    const wire = encodeMessage(text.repeat(20_000));
    assert.ok(wire.length > 7_000 && wire.length < 7_600, `${wire.length}`);
    assert.match(decodeMessage(wire), new RegExp(`^(${text})+\\.\\.\\.$`, "u"));
  });
}

Deno.test("decodeMessage() keeps invalid percent-encoding", () => {
  assert.equal(decodeMessage("50% of %zz"), "50% of %zz");
});

Deno.test("readStatus() parses the result of statusHeaders()", () => {
  const status = { code: 14, message: "Cannot reach x: 50% lost" };
  const headers = statusHeaders(status);
  assert.equal(headers[":status"], "200");
  assert.equal(headers["content-type"], "application/grpc");
  const seen = {
    "grpc-status": String(headers["grpc-status"]),
    "grpc-message": String(headers["grpc-message"]),
  };
  assert.deepEqual(readStatus(seen), status);
});

Deno.test("readStatus() returns undefined for trailers without a valid code", () => {
  assert.equal(readStatus({}), undefined);
  assert.equal(readStatus({ "grpc-status": "abc" }), undefined);
});
