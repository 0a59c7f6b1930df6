import assert from "node:assert/strict";
import { NodesError, type StatusName } from "../client/errors.ts";
import { withRemedy } from "./login.ts";

Deno.test("withRemedy() explains how to rotate without a lost node", () => {
  const failure = (status: StatusName) =>
    new NodesError([{ node: "10.0.0.4", reason: "no route", status }]);
  assert.match(
    String(withRemedy("10.0.0.4", failure("Unavailable"))),
    /: no route\. Start 10\.0\.0\.4, or delete its Node object if it is permanently lost/,
  );
  const denied = failure("PermissionDenied");
  assert.equal(withRemedy("10.0.0.4", denied), denied);
});
