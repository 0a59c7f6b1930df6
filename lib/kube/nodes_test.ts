import assert from "node:assert/strict";
import { nodeAddress } from "./nodes.ts";

function addressOf(address: string): string {
  const status = { addresses: [{ type: "InternalIP", address }] };
  return nodeAddress({ metadata: { name: "w" }, status });
}

Deno.test("nodeAddress() accepts only a plain IP address", () => {
  for (const address of ["10.0.2.16", "fd00::16"]) assert.equal(addressOf(address), address);
  const disguised = ["10.0.2.16:50000", "cp1", "0x0a000210", "10.0.2.16,10.0.2.17", "fd00::16%1"];
  for (const address of disguised) assert.equal(addressOf(address), "", address);
});
