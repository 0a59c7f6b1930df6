import assert from "node:assert/strict";
import type { KubeObject } from "$lib/kube/mod.ts";
import { takeoverChanges } from "./takeover_changes.ts";

/** Returns a DaemonSet with one container, in which a user has edited the field `edited`. */
function daemonSet(image: string, edited?: string): KubeObject {
  const container = { 'k:{"name":"proxy"}': { [`f:${edited}`]: {} } };
  const fieldsV1 = { "f:spec": { "f:template": { "f:spec": { "f:containers": container } } } };
  const managedFields = edited ? [{ manager: "kubectl-edit", operation: "Update", fieldsV1 }] : [];
  return {
    apiVersion: "apps/v1",
    kind: "DaemonSet",
    metadata: { name: "kube-proxy", managedFields },
    spec: {
      template: { spec: { containers: [{ name: "proxy", image, imagePullPolicy: "Always" }] } },
    },
  };
}

Deno.test("takeoverChanges() lists a new image unless a user has edited the image itself", () => {
  const changesWith = (edited?: string) => takeoverChanges(daemonSet("b"), daemonSet("a", edited));
  const newImage = ["kube-proxy: changes the image from a to b"];
  assert.deepEqual(changesWith(), newImage);
  assert.deepEqual(changesWith("image"), []);
  assert.deepEqual(changesWith("imagePullPolicy"), newImage);
});
