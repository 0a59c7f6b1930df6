import assert from "node:assert/strict";
import { shortRefusal } from "./read.ts";

Deno.test("shortRefusal() leaves out the tried pod, and the explanations of Pod Security", () => {
  const message =
    'pods "talos-probe" is forbidden: violates PodSecurity "restricted:latest": unrestricted ' +
    'capabilities (container "web" must set securityContext.capabilities.drop=["ALL"]), ' +
    "runAsNonRoot != true (pod or container must set securityContext.runAsNonRoot=true)";
  assert.equal(
    shortRefusal(message),
    'violates PodSecurity "restricted:latest": unrestricted capabilities, runAsNonRoot != true',
  );
});
