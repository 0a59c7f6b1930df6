import assert from "node:assert/strict";
import { KubeError } from "$lib/kube/mod.ts";
import { blockedChanges, missingChanges } from "./blocked_changes.ts";

const container = (fields: object) => ({ containers: [{ name: "a", ...fields }] });

Deno.test("missingChanges() names changed, added and removed fields that the object lacks", () => {
  const before = container({ image: "1", tty: true, workingDir: "/" });
  const after = container({ image: "2", stdin: true, workingDir: "/" });
  assert.deepEqual(
    missingChanges(before, after, container({ image: "1", tty: true, workingDir: "/other" })),
    ["image", "tty", "stdin"].map((field) => `.containers[name="a"].${field}`),
  );
  assert.deepEqual(missingChanges(before, after, container({ image: "2", stdin: true })), []);
});

Deno.test("missingChanges() compares only the flags that a change adds or removes", () => {
  const missing = (...args: string[]) =>
    missingChanges({ args: ["--ours", "-v=1"] }, { args: ["--ours", "-v=2"] }, { args });
  assert.deepEqual(missing("--theirs", "-v=2"), []);
  assert.deepEqual(missing("--theirs"), [".args"]);
  assert.deepEqual(missing("-v=2", "-v=1"), [".args"]);
});

Deno.test("missingChanges() ignores defaults, omitted empty values and the status", () => {
  const after = { ports: [{ port: 80 }], paused: false, status: { ready: 1 } };
  assert.deepEqual(missingChanges({}, after, { ports: [{ port: 80, protocol: "TCP" }] }), []);
});

Deno.test("blockedChanges() throws if the API server is overloaded or unavailable", async () => {
  const after = [{ apiVersion: "v1", kind: "ConfigMap", metadata: { name: "a" } }];
  const withStatus = (status: number) => {
    const kube = { typeOf: () => Promise.reject(new KubeError(status, "", "failed")) };
    return blockedChanges({ kube } as never, { before: [], after }, new AbortController().signal);
  };
  for (const status of [429, 500, 503, 504]) await assert.rejects(withStatus(status), KubeError);
  assert.deepEqual(await withStatus(422), []);
});
