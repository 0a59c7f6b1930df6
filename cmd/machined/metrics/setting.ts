/** `machine.metrics`: the service metricsd, and the controller that gives it the metrics. */
import { systemClock } from "$lib/clock/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { type Controller, type Pass, weak } from "$lib/cosi/mod.ts";
import type { MetricsdSettings } from "$lib/daemon/mod.ts";
import {
  ACTIVE_CONFIG,
  currentProblems,
  ETCD_SECRETS,
  EtcdSecrets,
  K8S_CERTS,
  KubernetesSecrets,
  NODE_UPGRADE,
  ProblemResource,
  Service as ServiceResource,
  UpgradeStatus,
} from "$lib/resources/mod.ts";
import { SOCKETS } from "$lib/role/paths.ts";
import { Latest, type Service, type ServiceManager, SkipService } from "$lib/service/mod.ts";
import type { Setting } from "../settings/setting.ts";
import { MachineConfigResource } from "../config/store.ts";
import { KUBELET_CERTIFICATE } from "../kubernetes/kubelet/plan.ts";
import {
  componentHealth,
  HEALTH_TIMES,
  METRICSD,
  type RoleRunner,
  runRole,
} from "../process/daemons.ts";
import { metricsText } from "./text.ts";

type Place = Omit<MetricsdSettings, "text">;

/** Interval of updates without an event. Grace periods of problems end without one. */
const UPDATE_MS = 10_000;

export interface MetricsDeps extends RoleRunner {
  readonly services: Pick<ServiceManager, "find" | "list" | "load" | "restart">;
  readonly version: string;
  readonly backups?: { readonly newestMs: number | undefined };
  readonly apiCertificate: () => string | undefined;
}

/** Returns the parts of the metrics. Until users enable them, there is no service and no work. */
export function nodeMetrics(
  deps: MetricsDeps,
): { readonly setting: Setting<Place | undefined>; readonly controller: Controller } {
  const { services } = deps;
  const text = new Latest<string>();
  let place: Place | undefined;
  const service: Service = {
    id: METRICSD,
    async prepare() {
      if (!place) throw new SkipService("machine.metrics is not set");
    },
    run: runRole(deps, METRICSD, {
      settings: () => place && text.value ? { ...place, text: text.value } : undefined,
      sources: [text],
    }),
    health: { ...HEALTH_TIMES, check: componentHealth(SOCKETS.metricsd) },
    apiRestart: true,
  };
  return {
    setting: {
      name: "metrics",
      plan: ({ machine: { metrics } }) =>
        metrics && { address: metrics.address ?? "", port: metrics.port },
      async apply(spec) {
        place = spec;
        if (spec && !services.find(METRICSD)) services.load(service);
        if (services.find(METRICSD)) await services.restart(METRICSD);
      },
    },
    controller: {
      name: "runtime.MetricsController",
      inputs: [
        weak(MachineConfigResource, ACTIVE_CONFIG),
        ...[ProblemResource, ServiceResource, UpgradeStatus, EtcdSecrets, KubernetesSecrets]
          .map((kind) => weak(kind)),
      ],
      outputs: [],
      async run(rt) {
        for await (const pass of rt.passes()) {
          const active = await pass.find(MachineConfigResource, ACTIVE_CONFIG);
          if (!active?.config.machine.metrics) continue;
          text.set(await currentText(active.config, pass, deps));
          pass.requeueAfter(UPDATE_MS);
        }
      },
    },
  };
}

async function currentText(
  { machine, cluster }: MachineConfig,
  pass: Pass,
  { services, version, apiCertificate, backups }: MetricsDeps,
): Promise<string> {
  const kubernetes = await pass.find(KubernetesSecrets, K8S_CERTS);
  return metricsText({
    nowMs: systemClock.now(),
    uptimeMs: systemClock.monotonic(),
    version,
    problems: await currentProblems(pass),
    services: services.list(),
    upgrade: await pass.find(UpgradeStatus, NODE_UPGRADE),
    backupMs: backups?.newestMs,
    certificates: {
      "machine.ca": machine.ca?.crt,
      "cluster.ca": cluster.ca?.crt,
      "cluster.etcd.ca": cluster.etcd?.ca.crt,
      "cluster.aggregatorCA": cluster.aggregatorCA?.crt,
      apid: apiCertificate(),
      etcd: (await pass.find(EtcdSecrets, ETCD_SECRETS))?.etcdPeer.crt,
      "kube-apiserver": kubernetes?.apiServer.crt,
      "kube-controller-manager": kubernetes?.controllerManager.crt,
      "kube-scheduler": kubernetes?.scheduler.crt,
      kubelet: await Deno.readTextFile(KUBELET_CERTIFICATE).catch(() => undefined),
    },
  });
}
