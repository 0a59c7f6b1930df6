import assert from "node:assert/strict";
import { type BackupConfig, parseConfig, planChange, validateConfig } from "../mod.ts";

const s3 = { endpoint: "https://s3.test", bucket: "b", accessKeyId: "a", secretAccessKey: "s" };

function parsed(changes: Partial<Record<keyof BackupConfig, unknown>>, type = "controlplane") {
  const backup = { recipients: [`age1${"q".repeat(58)}`], s3, ...changes };
  return parseConfig(JSON.stringify({ machine: { type }, cluster: { backup } }));
}

function findings(...args: Parameters<typeof parsed>): string {
  const { errors, warnings } = validateConfig(parsed(...args), { mode: "container" });
  return [...errors, ...warnings].map((one) => one.message).filter((one) => /backup/.test(one))
    .join("\n");
}

Deno.test("validateConfig() names each wrong field of cluster.backup, but no secret", () => {
  assert.equal(findings({ keep: 0, s3: { ...s3, prefix: "/a/b-1/" } }), "");
  assert.match(findings({ interval: "0" }), /interval: must be at least 1m, not 0s/);
  assert.match(findings({ recipients: [] }), /recipients: must list/);
  assert.match(findings({}, "worker"), /no effect on a worker/);
  const text = findings({ recipients: ["HIDDEN"], s3: { ...s3, endpoint: "http://a:HIDDEN@b" } });
  assert.match(text, /recipients:[^]*endpoint:/);
  assert.doesNotMatch(text, /HIDDEN/);
});

Deno.test("planChange() tells a cluster.backup.keep of 0 from its default", () => {
  assert.equal(planChange(parsed({}).config!, parsed({ keep: 0 }).config!).length, 1);
});
