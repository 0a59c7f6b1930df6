import assert from "node:assert/strict";
import { forwardedFailure, isNotFound, NodesError, RpcError } from "./errors.ts";

Deno.test("NodesError has one plain line for one node, and counts several", () => {
  const a = forwardedFailure("a", "rpc error: code = NotFound desc = no such file");
  const b = forwardedFailure("b", "connection refused");
  assert.equal(new NodesError([a]).message, "a: no such file");
  assert.equal(
    new NodesError([a, b]).message,
    "2 errors occurred:\n\t* a: no such file\n\t* b: connection refused",
  );
  assert.deepEqual([isNotFound(new NodesError([a])), isNotFound(new NodesError([a, b]))], [
    true,
    false,
  ]);
});

Deno.test("RpcError names the status if the node gives no reason", () => {
  assert.equal(new RpcError("Unavailable", "").message, "Unavailable");
});
