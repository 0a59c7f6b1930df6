import assert from "node:assert/strict";
import type { FolderNode } from "../folder/mod.ts";
import { namedMachines, ownAddress } from "./setup.ts";

const node = (host: string, macAddr?: unknown) =>
  ({ host, ip: "10.0.0.5", data: { macAddr } as object }) as FolderNode;

Deno.test("namedMachines() reads each notation, and names a wrong or repeated address", () => {
  const named = namedMachines(["52-54-00-AA-00-01"], [node("a", ["5254.00aa.0002"]), node("b")]);
  assert.deepEqual([...named.keys()], ["52:54:00:aa:00:01", "52:54:00:aa:00:02"]);
  assert.throws(() => namedMachines(["52:54"]), /invalid value "52:54" in --mac: expected/);
  const twice = ["a", "b"].map((host) => node(host, "525400aa0002"));
  assert.throws(() => namedMachines([], twice), /data.macAddr for b: already used by a/);
});

Deno.test("ownAddress() prefers the network of the nodes, and does not guess", () => {
  const links = ["127.0.0.1", "172.17.0.1", "10.0.0.2"].map((address) =>
    ({ name: "eth", family: "IPv4", address, cidr: `${address}/24` }) as Deno.NetworkInterfaceInfo
  );
  assert.equal(ownAddress("", [node("a")], links), "10.0.0.2");
  assert.throws(() => ownAddress("", [], links), /--address to 172.17.0.1 \(eth\) or 10.0.0.2/);
  assert.throws(() => ownAddress("10.0.0.3", [node("a")], links), /not one of this/);
});
