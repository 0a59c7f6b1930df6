/** Checks the metrics and the example alert rules with promtool. */
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { parse } from "yaml";
import { hasProgram } from "$ffi/testing/skip.ts";
import { tempDir } from "$lib/files/mod.ts";
import { testProgram } from "$lib/files/test_programs.ts";
import { createCa, hoursMs, issueClientLeaf } from "$lib/pki/mod.ts";
import { metricsText, type MetricValues } from "./text.ts";

const RULES = fileURLToPath(new URL("../../../docs/alerts.yaml", import.meta.url));
const PROMTOOL = testProgram("promtool");
const ignore = !hasProgram(PROMTOOL);
const SKIPPED = ignore ? " (skipped: needs promtool)" : "";

async function promtool(args: string[], input = ""): Promise<void> {
  const pipes = { stdin: "piped", stdout: "piped", stderr: "piped" } as const;
  const child = new Deno.Command(PROMTOOL, { args, ...pipes }).spawn();
  await new Blob([input]).stream().pipeTo(child.stdin);
  const { code, stdout, stderr } = await child.output();
  assert.equal(code, 0, await new Blob([stdout, stderr]).text());
}

/** Returns a healthy and a broken node. The clock of promtool's tests starts in 1970. */
async function nodes(): Promise<Record<"healthy" | "broken", MetricValues>> {
  const now = new Date(hoursMs(1));
  const certificates = async (caHours: number, leafHours: number) => {
    const subject = { organization: ["talos"] };
    const ca = await createCa({ kind: "ed25519", subject, now, lifetimeMs: hoursMs(caHours) });
    const { crt } = await issueClientLeaf({ ca, now, lifetimeMs: hoursMs(leafHours) });
    return { "machine.ca": ca.crt, apid: crt, etcd: undefined, kubelet: "damaged" };
  };
  const upgrade = { version: "v1", slot: "A", other: "v2", message: "" };
  const base = { nowMs: 0, uptimeMs: 0, version: "v1" };
  return {
    healthy: {
      ...base,
      problems: [],
      services: [{ id: "etcd", up: true }],
      certificates: await certificates(24 * 365, 24),
      upgrade: { ...upgrade, state: "permanent" },
    },
    broken: {
      ...base,
      problems: [{ code: "service.exited", subject: 'a "b"\n\\', sinceMs: 5_000 }],
      services: [{ id: "etcd", up: false }],
      certificates: await certificates(24 * 59, 1),
      upgrade: { ...upgrade, state: "rolledBack" },
    },
  };
}

Deno.test(`metricsText() passes the checks of promtool${SKIPPED}`, { ignore }, async () => {
  for (const facts of Object.values(await nodes())) {
    await promtool(["check", "metrics"], metricsText(facts));
  }
});

Deno.test(`each example alert fires for a broken node, not for a healthy one${SKIPPED}`, {
  ignore,
}, async () => {
  const series = Object.entries(await nodes()).flatMap(([instance, facts]) => {
    const isHealthy = instance === "healthy";
    const text = `${metricsText(facts)}up{job="talos"} ${Number(isHealthy)}\n`;
    return [...text.matchAll(/^(\w+)(?:\{(.*)\})? (\S+)$/gm)].map(([, name, labels, value]) => ({
      series: `${name}{instance="${instance}",${labels ?? ""}}`,
      values: `${value}+${isHealthy && name === "talos_metrics_update_time_seconds" ? 60 : 0}x130`,
    }));
  });
  const rules: { alert: string }[] = parse(await Deno.readTextFile(RULES)).groups[0].rules;
  const firing = {
    expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})',
    eval_time: "2h",
    exp_samples: rules.map(({ alert }) => (
      { labels: `{alertname="${alert}",instance="broken"}`, value: 1 }
    )),
  };
  const tests = [{ interval: "1m", input_series: series, promql_expr_test: [firing] }];
  await using directory = await tempDir();
  const file = `${directory.path}/test.yaml`;
  await Deno.writeTextFile(file, JSON.stringify({ rule_files: [RULES], tests }));
  await promtool(["check", "rules", RULES]);
  await promtool(["test", "rules", file]);
});
