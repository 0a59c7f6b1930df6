/** The kubelet service. */
import { dirname } from "node:path/posix";
import { isDeepStrictEqual } from "node:util";
import { systemClock } from "$lib/clock/mod.ts";
import { configuredEtcd, isControlPlane, type MachineConfig, nodeName } from "$lib/config/mod.ts";
import {
  type ContainerSpec,
  ensureImage,
  parseReference,
  removeOldImages,
} from "$lib/containerd/mod.ts";
import { exists } from "$lib/files/mod.ts";
import type { SecureTarget } from "$lib/http/mod.ts";
import type { KubeletAdditions } from "$lib/image/mod.ts";
import { KubeClient } from "$lib/kube/mod.ts";
import { advice, ProblemError } from "$lib/problems/mod.ts";
import type { LogStore, RunReport, Service } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { ConfigStore, RunningConfig } from "../../config/store.ts";
import { hostNames, UNNAMED, WAITING_FOR_NAME } from "../../identity/names.ts";
import { nodeAddresses } from "../../identity/subnets.ts";
import { type ContainerHost, runContainer } from "../../containers/containers.ts";
import type { Platform } from "../../process/platform.ts";
import { KUBELET_KUBECONFIG, kubeletTarget } from "../../etcd/access.ts";
import { hasMoved, primaryAddress } from "../../etcd/member.ts";
import {
  ensureServingCertificate,
  issueKubeletCertificate,
  renewKubeletCertificate,
  untilServingCertificateIsNew,
} from "./certificate.ts";
import { KubeletImages } from "./image.ts";
import type { SavedKubeletKey } from "./key.ts";
import {
  type BootstrapCredentials,
  bootstrapCredentials,
  flagInError,
  KUBELET_CERTIFICATE,
  type KubeletPlan,
  kubeletPlan,
  nodeIp,
} from "./plan.ts";
import { dropAssignments } from "./pods.ts";

export interface KubeletDeps {
  readonly containers: ContainerHost;
  readonly config: Pick<ConfigStore, "running">;
  readonly logs: LogStore;
  readonly hostname: () => string;
  readonly savedKey: SavedKubeletKey;
  /** Default: a machine. */
  readonly platform?: Platform;
  /** Returns the ID of the machine in its cloud. */
  readonly providerId?: () => string | undefined;
  /** Programs and writable directories of extensions, for its container. Default: none. */
  readonly additions?: readonly KubeletAdditions[];
  /** Services that must run before the kubelet starts. */
  readonly dependsOn: readonly string[];
  /** Returns what keeps pods from running although the kubelet is healthy, or an empty string. */
  readonly warning: () => Promise<string>;
}

const HEALTH_URL = "http://127.0.0.1:10248/healthz";

/** How often the host name is read. */
const NAME_PERIOD_MS = 2_000;

/** Returns the kubelet service. It is outdated after a change of its plan or its main address. */
export function kubeletService(deps: KubeletDeps): Service {
  const images = imagesOf(deps);
  let started: { readonly plan: KubeletPlan; readonly address: string | undefined } | undefined;
  let last: KubeletPlan | undefined;
  const addresses = () => hostNames(deps.config.running.value?.config).addresses;
  // The kubelet would choose an address in another network.
  const lacksAddress = () =>
    nodeAddresses(configOf(deps.config.running.value), addresses())?.length === 0;
  return {
    id: "kubelet",
    dependsOn: deps.dependsOn,
    apiRestart: true,
    isOutdated: () =>
      started !== undefined && !lacksAddress() && (hasMoved(started.address, addresses()) ||
        !isDeepStrictEqual(started.plan, currentPlan(deps, configOf(deps.config.running.value)))),
    async run(signal, report) {
      while (!signal.aborted) {
        started = undefined;
        await waitForHostName(deps, signal, report);
        while (lacksAddress()) {
          report.preparing("Waiting for an address in machine.kubelet.nodeIP.validSubnets");
          await systemClock.sleep(NAME_PERIOD_MS, signal);
          if (signal.aborted) return;
        }
        const plan = currentPlan(deps, configOf(deps.config.running.value));
        started = { plan, address: primaryAddress(addresses()) };
        if (last && changesAssignments(last, plan)) await dropAssignments("/var/lib/kubelet");
        last = plan;
        await writeFiles(plan);
        const spec = await createMountSources(plan, deps.logs.writer("kubelet"));
        const config = configOf(deps.config.running.value);
        const nodename = nodeName(config, deps.hostname());
        const credentials = bootstrapCredentials(config);
        await deps.savedKey.restore(credentials.ca, new Date());
        await issueKubeletCertificate(KUBELET_CERTIFICATE, { config, nodename, now: new Date() });
        await ensureCertificate(config, nodename);
        await removeStaleKubeconfig(credentials);
        await deps.savedKey.save();
        using renewed = renewalOf(deps, { config, nodename }, signal);
        const over = AbortSignal.any([signal, renewed.signal]);
        const { reference, outdated } = await images.choose(plan.image, over);
        await runContainer(deps.containers, deps.logs, {
          id: "kubelet",
          image: () => ({ reference }),
          spec: () => spec,
          batches: deps.logs.batches,
        })(AbortSignal.any([over, outdated]), {
          preparing: (message, cause) => report.preparing(message, cause),
          running(message, pid) {
            report.running(message, pid);
            void images.saveLast(reference);
            void cleanUp(deps);
          },
          stopping: (message) => report.stopping(message),
        }).catch((error) => {
          throw withFlag(error, config);
        });
        // An upgrade or a reset may erase /var next.
        await deps.savedKey.save();
      }
    },
    health: {
      initialDelayMs: 2_000,
      periodMs: 5_000,
      timeoutMs: 10_000,
      async check(signal) {
        const { status, body } = await fetch(HEALTH_URL, { signal });
        await body?.cancel();
        if (status !== 200) throw new Error(`the health endpoint returned HTTP ${status}`);
        return images.problem ? [images.problem] : await deps.warning();
      },
    },
  };
}

/**
 * If the kubelet's exit error mentions a flag from `extraArgs`, appends a hint to correct that
 * flag.
 */
export function withFlag(error: unknown, { machine }: Pick<MachineConfig, "machine">): unknown {
  const detail = messageOf(error);
  const flag = flagInError(detail, machine.kubelet?.extraArgs);
  if (flag === undefined) return error;
  const remedy = advice("kubelet.correctFlag", { flag });
  return new ProblemError({ code: "service.exited", subject: "kubelet", detail, remedy }, {
    cause: error,
  });
}

/** File with the name of the image that the kubelet ran last. */
export const LAST_IMAGE = "/var/lib/kubelet/last-image";

function imagesOf({ containers, logs }: KubeletDeps): KubeletImages {
  const { containerd, images } = containers;
  return new KubeletImages({
    async has(reference) {
      try {
        return Boolean(await containerd.images.get({ name: parseReference(reference).name }));
      } catch {
        return false;
      }
    },
    pull: (reference, signal) => ensureImage(containerd, { reference }, images, signal),
    record: LAST_IMAGE,
    log: logs.writer("kubelet"),
  });
}

/** Removes old images of the kubelet and etcd. The kubelet itself only removes images of pods. */
async function cleanUp({ config, containers, logs }: KubeletDeps): Promise<void> {
  const log = logs.writer("kubelet");
  try {
    // The container of etcd may not exist yet.
    const etcd = configuredEtcd(configOf(config.running.value));
    const removed = await removeOldImages(containers.containerd, [etcd]);
    for (const name of removed) log(`${name}: removed`);
  } catch (error) {
    log(`Cannot remove old images: ${messageOf(error)}`);
  }
}

/** Returns whether the kubelet would refuse the saved state of its CPU and memory managers. */
export function changesAssignments(before: KubeletPlan, after: KubeletPlan): boolean {
  return !isDeepStrictEqual(before.assignments, after.assignments);
}

/** Returns the plan for the present name and addresses of the node. */
export function currentPlan(
  deps: Pick<KubeletDeps, "hostname" | "platform" | "providerId" | "additions">,
  config: MachineConfig,
): KubeletPlan {
  const { hostname, platform, providerId, additions } = deps;
  const name = hostname();
  const hosts = Deno.readTextFileSync("/etc/hosts");
  const { addresses } = hostNames(config);
  const ip = nodeAddresses(config, addresses)?.join(",") ||
    nodeIp(config, nodeName(config, name), { hosts, addresses });
  return kubeletPlan(config, name, ip, platform, providerId?.(), additions);
}

function configOf(running: RunningConfig | undefined): MachineConfig {
  if (!running) throw new Error("Cannot start the kubelet: the machine has no configuration");
  return running.config;
}

/** Waits until the machine has a name, as a node cannot be renamed. DHCP may take a minute. */
export async function waitForHostName(
  { hostname }: Pick<KubeletDeps, "hostname">,
  signal: AbortSignal,
  report: Pick<RunReport, "preparing">,
): Promise<void> {
  while (!signal.aborted && hostname().startsWith(UNNAMED)) {
    report.preparing(WAITING_FOR_NAME);
    await systemClock.sleep(NAME_PERIOD_MS, signal);
  }
}

/**
 * Renews the certificate of the kubelet's API if necessary. Returns whether the kubelet has to
 * restart to use it.
 */
function ensureCertificate(config: MachineConfig, nodename: string): Promise<boolean> {
  const { addresses } = hostNames(config);
  return ensureServingCertificate(dirname(KUBELET_CERTIFICATE), {
    config,
    nodename,
    addresses,
    now: new Date(),
  });
}

/**
 * Returns a signal that is aborted when the kubelet has to restart to use a new certificate: on a
 * worker when the cluster has a new CA, and on a control plane when its serving certificate is
 * reissued, such as for a new address.
 */
function renewalOf(
  { logs, savedKey }: KubeletDeps,
  { config, nodename }: { readonly config: MachineConfig; readonly nodename: string },
  signal: AbortSignal,
): { readonly signal: AbortSignal } & Disposable {
  const renewed = new AbortController();
  const over = new AbortController();
  const ended = AbortSignal.any([signal, over.signal]);
  const log = logs.writer("kubelet");
  const { ca } = config.cluster;
  const untilRenewed = async () => {
    const isRenewed = !isControlPlane(config) && ca?.crt !== undefined &&
      await renewKubeletCertificate(KUBELET_CERTIFICATE, ca.crt, {
        target: () => kubeletTarget(),
        open: (target: SecureTarget) => new KubeClient(target),
        clock: systemClock,
        log,
      }, ended);
    // The kubelet gets and renews its client certificate while it runs.
    const ensure = () => savedKey.save().then(() => ensureCertificate(config, nodename));
    return isRenewed ||
      await untilServingCertificateIsNew(ensure, { clock: systemClock, log }, ended);
  };
  untilRenewed()
    .then((isNew) => isNew && renewed.abort(), (error: unknown) => log(messageOf(error)));
  return { signal: renewed.signal, [Symbol.dispose]: () => over.abort() };
}

/**
 * Removes the kubelet's kubeconfig when it has another API server or other CAs than the
 * configuration. The kubelet writes it only when there is none.
 */
async function removeStaleKubeconfig({ server, ca }: BootstrapCredentials): Promise<void> {
  try {
    const target = await kubeletTarget();
    if (!target || (target.url === server && target.ca === ca)) return;
  } catch {
    // The file is damaged.
  }
  await Deno.remove(KUBELET_KUBECONFIG);
}

/**
 * Creates the source directories of the plan's mounts. Returns the container without the mounts
 * whose directory cannot be created: with them, the kubelet would not start.
 */
export async function createMountSources(
  { directories, spec }: Pick<KubeletPlan, "directories" | "spec">,
  log: (line: string) => void,
): Promise<ContainerSpec> {
  const missing = new Set<string>();
  for (const path of directories) {
    // The source can also be a file or a device.
    if (await exists(path)) continue;
    try {
      await Deno.mkdir(path, { recursive: true, mode: 0o700 });
    } catch (error) {
      missing.add(path);
      log(`machine.kubelet.extraMounts: ${path} is not mounted: ${messageOf(error)}`);
    }
  }
  const mounts = spec.mounts?.filter(({ source }) => !missing.has(source));
  return { ...spec, ...(mounts ? { mounts } : {}) };
}

async function writeFiles({ files }: KubeletPlan): Promise<void> {
  for (const { path, mode, text } of files) {
    await Deno.mkdir(dirname(path), { recursive: true });
    await Deno.writeTextFile(`${path}.new`, text, { mode });
    await Deno.chmod(`${path}.new`, mode);
    await Deno.rename(`${path}.new`, path);
  }
}
