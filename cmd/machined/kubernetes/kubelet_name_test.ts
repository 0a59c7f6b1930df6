import assert from "node:assert/strict";
import { waitForHostName } from "./kubelet.ts";

Deno.test("waitForHostName() waits until the machine has a name", async () => {
  let name = "(none)";
  const deps = { hostname: () => name };
  const { signal } = new AbortController();
  const reported: string[] = [];
  const report = { preparing: (message: string) => void reported.push(message) };
  const named = waitForHostName(deps, signal, report).then(() => name);
  assert.match(reported.join(), /^Waiting for a host name .* see "talosctl logs networkd"$/);
  setTimeout(() => name = "node-a.example.test", 10);
  assert.equal(await named, "node-a.example.test");
});
