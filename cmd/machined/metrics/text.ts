/** The metrics of a node in the text format of Prometheus. */
import type { CurrentProblem, UpgradeStatusSpec } from "$lib/resources/mod.ts";
import { inspectCertificate } from "$lib/pki/mod.ts";
import type { ServiceStatus } from "$lib/service/mod.ts";

export interface MetricValues {
  readonly nowMs: number;
  readonly uptimeMs: number;
  readonly version: string;
  readonly problems: readonly Pick<CurrentProblem, "code" | "subject" | "sinceMs">[];
  readonly services: readonly Pick<ServiceStatus, "id" | "up">[];
  /** PEM by name. Missing and unreadable certificates have no metrics. */
  readonly certificates: Readonly<Record<string, string | undefined>>;
  /** Undefined on a machine without an installation. */
  readonly upgrade: UpgradeStatusSpec | undefined;
  readonly backupMs?: number | undefined;
}

type Sample = readonly [labels: Readonly<Record<string, string>>, value: number];

const UPGRADE_STATES = ["trial", "permanent", "rolledBack"] as const;
/**
 * Maximum number of problems with a metric of their own. A large configuration can have thousands,
 * and `talos_problems` counts them all.
 */
const MAX_PROBLEMS = 100;

/** Returns all metrics. Any host can read them, so they have no details of problems. */
export function metricsText(facts: MetricValues): string {
  const { nowMs, version, problems, services, upgrade } = facts;
  const seconds = (ms: number | Date) => Math.round(Number(ms) / 1_000);
  const certificates = Object.entries(facts.certificates).flatMap(([certificate, pem]) => {
    try {
      const info = inspectCertificate(pem ?? "");
      return [{ ...info, labels: { certificate, kind: info.isCa ? "ca" : "leaf" } }];
    } catch {
      return [];
    }
  });
  const listed = problems.slice(0, MAX_PROBLEMS);
  return [
    gauge("build_info", "The running release.", [[{ version }, 1]]),
    gauge("boot_time_seconds", "When the node started.", [[{}, seconds(nowMs - facts.uptimeMs)]]),
    gauge("metrics_update_time_seconds", "When these values were read.", [[{}, seconds(nowMs)]]),
    gauge("problems", "The number of problems.", [[{}, problems.length]]),
    gauge(
      "problem_start_time_seconds",
      "When an active problem started.",
      listed.map(({ code, subject, sinceMs }) => [{ code, subject }, seconds(sinceMs)]),
    ),
    gauge(
      "service_up",
      "Whether a service is healthy or not needed.",
      services.map(({ id, up }) => [{ service: id }, Number(up)]),
    ),
    gauge(
      "certificate_start_time_seconds",
      "When a certificate became valid.",
      certificates.map(({ labels, notBefore }) => [labels, seconds(notBefore)]),
    ),
    gauge(
      "certificate_expiry_time_seconds",
      "When a certificate expires.",
      certificates.map(({ labels, notAfter }) => [labels, seconds(notAfter)]),
    ),
    gauge(
      "upgrade_state",
      "Whether the last upgrade is in this state.",
      upgrade ? UPGRADE_STATES.map((state) => [{ state }, Number(state === upgrade.state)]) : [],
    ),
    gauge(
      "backup_time_seconds",
      "When the newest backup was taken.",
      facts.backupMs ? [[{}, seconds(facts.backupMs)]] : [],
    ),
  ].join("");
}

function gauge(name: string, help: string, samples: readonly Sample[]): string {
  const lines = samples.map(([labels, value]) => {
    const pairs = Object.entries(labels).map(([label, text]) => `${label}="${escape(text)}"`);
    return `talos_${name}${pairs.length > 0 ? `{${pairs.join(",")}}` : ""} ${value}\n`;
  });
  return `# HELP talos_${name} ${help}\n# TYPE talos_${name} gauge\n${lines.join("")}`;
}

function escape(text: string): string {
  return text.replace(/[\\"]/g, "\\$&").replaceAll("\n", "\\n");
}
