import assert from "node:assert/strict";
import { Secrets } from "./secrets.ts";

Deno.test("addConfig() hides a static pod, and its passwords in logs", () => {
  const secrets = new Secrets();
  const env = "env: [{ name: DB_PASSWORD, value: correct-horse }]";
  const config = secrets.addConfig(`machine: { pods: [{ ${env} }] }\ncluster: {}\n`);
  assert.doesNotMatch(config!, /horse/);
  assert.doesNotMatch(secrets.hide("cannot log in with correct-horse"), /horse/);
});
