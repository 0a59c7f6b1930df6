import assert from "node:assert/strict";
import { droppedFields } from "./dropped_fields.ts";

Deno.test("droppedFields() names what is missing, and ignores what was added or changed", () => {
  const sent = {
    hostUsers: false,
    containers: [{ name: "web", image: "a" }],
    volumes: [{ name: "ca", projected: { sources: [{ clusterTrustBundle: { path: "ca" } }] } }],
  };
  const stored = {
    containers: [{ name: "mesh" }, { name: "web", image: "mirror/a", resources: {} }],
    volumes: [{ name: "token" }, { name: "ca", projected: { sources: [{}] } }],
  };
  assert.deepEqual(droppedFields(sent, stored), [
    "hostUsers",
    "volumes[ca].projected.sources[0].clusterTrustBundle",
  ]);
  assert.deepEqual(droppedFields(sent, sent), []);
});
