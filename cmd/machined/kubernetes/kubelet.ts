/** The kubelet service. */
import { dirname } from "node:path/posix";
import { type FilesystemSpace, filesystemSpace } from "$ffi/mount.ts";
import { IMAGES, isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import {
  type ContainerSpec,
  ensureImage,
  parseReference,
  removeOldImages,
} from "$lib/containerd/mod.ts";
import { KubeClient } from "$lib/kube/mod.ts";
import {
  HttpError,
  SecureHttp,
  type SecureTarget,
  UnreachableError,
} from "$lib/secure_http/mod.ts";
import { type LogStore, type RunReport, type Service, systemClock } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { ConfigStore, RunningConfig } from "../config/store.ts";
import { nodeName } from "../config/cluster_network.ts";
import { hostNames, UNNAMED, WAITING_FOR_NAME } from "../identity/names.ts";
import { type ContainerHost, runContainer } from "../containers/containers.ts";
import type { Platform } from "../init/platform.ts";
import { KUBELET_KUBECONFIG, kubeletTarget } from "../etcd/access.ts";
import { rejoinRemedy } from "./approval_rules.ts";
import {
  ensureServingCertificate,
  issueKubeletCertificate,
  renewKubeletCertificate,
  untilServingCertificateIsNew,
} from "./kubelet_certificate.ts";
import { KubeletImages } from "./kubelet_image.ts";
import type { SavedKubeletKey } from "./kubelet_key.ts";
import {
  type BootstrapCredentials,
  bootstrapCredentials,
  flagRemedy,
  KUBELET_CERTIFICATE,
  type KubeletPlan,
  kubeletPlan,
  nodeIp,
} from "./kubelet_plan.ts";

/** Dependencies of `kubeletService`. */
export interface KubeletDeps {
  readonly containers: ContainerHost;
  readonly config: Pick<ConfigStore, "running">;
  readonly logs: LogStore;
  readonly hostname: () => string;
  readonly savedKey: SavedKubeletKey;
  /** Default: a machine. */
  readonly platform?: Platform;
  /** Services that must run before the kubelet starts. */
  readonly dependsOn: readonly string[];
  /** Returns why a static pod of the control plane does not run, or undefined. */
  readonly podFault: () => Promise<string | undefined>;
}

const HEALTH_URL = "http://127.0.0.1:10248/healthz";

/** How long to ignore a rejected token. A new cluster creates the token after the API server has started. */
const REFUSAL_MS = 180_000;
/** Time between two checks of the token. Each one costs the API server a TLS handshake. */
const JOINING_PERIOD_MS = 15_000;

/** How long a kubelet may wait for its certificate before the service reports that. */
const APPROVAL_MS = 60_000;

/** Time between two checks of the static pods. */
const PODS_PERIOD_MS = 15_000;

/** How often the host name is read. */
const NAME_PERIOD_MS = 2_000;

/** Returns the kubelet service. Restarts the kubelet when its configuration or the host name changes. */
export function kubeletService(deps: KubeletDeps): Service {
  const now = () => performance.now();
  const withGracePeriod = ignoreBriefErrors(REFUSAL_MS, now);
  const inBackground = repeatSlowly<void>(JOINING_PERIOD_MS, now);
  const podsInBackground = repeatSlowly<string | undefined>(PODS_PERIOD_MS, now);
  const images = imagesOf(deps);
  let startedMs = now();
  return {
    id: "kubelet",
    dependsOn: deps.dependsOn,
    apiRestart: true,
    async run(signal, report) {
      while (!signal.aborted) {
        await waitForHostName(deps, signal, report);
        const plan = planOf(deps, deps.config.running.value);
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
        using changed = changeOf(deps, plan, signal);
        using renewed = renewalOf(deps, { config, nodename }, signal);
        const over = AbortSignal.any([signal, changed.signal, renewed.signal]);
        const { reference, outdated } = await images.choose(plan.image, over);
        await runContainer(deps.containers, deps.logs, {
          id: "kubelet",
          image: () => ({ reference }),
          spec: () => spec,
        })(AbortSignal.any([over, outdated]), {
          preparing: (message) => report.preparing(message),
          running(message) {
            report.running(message);
            startedMs = now();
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
        // containerd may not respond. That is reported by its own service.
        const warning = await diskWarning() ??
          await podsInBackground(deps.podFault).catch(() => {});
        if (warning !== undefined) return warning;
        // Without a certificate the kubelet reports that it is healthy, but requests one forever.
        if (await exists(KUBELET_CERTIFICATE)) return undefined;
        const config = configOf(deps.config.running.value);
        const credentials = bootstrapCredentials(config);
        try {
          await withGracePeriod(() => inBackground(() => checkBootstrapCredentials(credentials)));
        } catch (error) {
          // Only a warning: the kubelet must count as healthy, because it starts the first API server.
          if (error instanceof UnreachableError) return error.message;
          throw error;
        }
        const isLate = now() - startedMs >= APPROVAL_MS;
        return isLate ? approvalWarning(nodeName(config, deps.hostname())) : undefined;
      },
    },
  };
}

/** Explains why a kubelet gets no certificate. The token does not allow reading the Node. */
function approvalWarning(name: string): string {
  return "Cannot join Kubernetes: no control plane has approved the kubelet's certificate, " +
    `probably because a Node "${name}" exists; ${rejoinRemedy(name)}. ` +
    '"talosctl logs machined" on a control plane shows the reason';
}

/** If the kubelet's exit error mentions a flag from `extraArgs`, appends a hint to correct that flag. */
export function withFlag(error: unknown, { machine }: Pick<MachineConfig, "machine">): unknown {
  const reason = messageOf(error);
  const remedy = flagRemedy(reason, "machine.kubelet.extraArgs", machine.kubelet?.extraArgs);
  return remedy === "" ? error : new Error(`${reason}${remedy}`, { cause: error });
}

/** Warn below this share of free space on /var. The kubelet starts to evict pods well before that. */
const FREE_SHARE = 0.05;

/**
 * Returns a warning if the disk of /var is almost full or has failed. After a failure, XFS refuses every access
 * until the next mount. The kubelet then cannot start pods, but still reports that it is healthy.
 */
export async function diskWarning(
  directory = "/var/lib/kubelet",
  spaceOf: (path: string) => Pick<FilesystemSpace, "availableBytes" | "sizeBytes"> =
    filesystemSpace,
): Promise<string | undefined> {
  try {
    (await Deno.open(directory)).close();
    const { availableBytes, sizeBytes } = spaceOf(directory);
    return availableBytes < sizeBytes * FREE_SHARE
      ? '/var is almost full, so pods are evicted: "talosctl usage /var" shows what needs the space'
      : undefined;
  } catch (error) {
    const remedy = "reboot the machine, and replace its disk if this happens again";
    return `${directory} cannot be used: ${messageOf(error)}; ${remedy}`;
  }
}

/** File with the name of the image that the kubelet ran last. */
const LAST_IMAGE = "/var/lib/kubelet/last-image";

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
    const etcd = configOf(config.running.value).cluster.etcd?.image ?? IMAGES.etcd;
    const removed = await removeOldImages(containers.containerd, [etcd]);
    for (const name of removed) log(`${name}: removed`);
  } catch (error) {
    log(`Cannot remove old images: ${messageOf(error)}`);
  }
}

function planOf(
  { hostname, platform }: Pick<KubeletDeps, "hostname" | "platform">,
  running: RunningConfig | undefined,
): KubeletPlan {
  const config = configOf(running);
  const name = hostname();
  const hosts = Deno.readTextFileSync("/etc/hosts");
  const { addresses } = hostNames(config);
  const ip = nodeIp(config, nodeName(config, name), { hosts, addresses });
  return kubeletPlan(config, name, ip, platform);
}

function configOf(running: RunningConfig | undefined): MachineConfig {
  if (!running) throw new Error("Cannot start the kubelet: the machine has no configuration");
  return running.config;
}

async function exists(path: string): Promise<boolean> {
  return await Deno.stat(path).then(() => true, () => false);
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

/** Returns a signal that is aborted when the configuration or the host name changes the plan. */
export function changeOf(
  deps: Pick<KubeletDeps, "config" | "hostname">,
  plan: KubeletPlan,
  signal: AbortSignal,
): { readonly signal: AbortSignal } & Disposable {
  const changed = new AbortController();
  const over = new AbortController();
  const present = JSON.stringify(plan);
  const either = AbortSignal.any([signal, over.signal]);
  const check = (running: RunningConfig | undefined) => {
    if (JSON.stringify(planOf(deps, running)) !== present) changed.abort();
  };
  (async () => {
    for await (const running of deps.config.running.watch(either)) check(running);
  })().catch((error: unknown) => changed.abort(error));
  (async () => {
    for (let name = deps.hostname(); !either.aborted; name = deps.hostname()) {
      await systemClock.sleep(NAME_PERIOD_MS, either);
      if (deps.hostname() !== name) check(deps.config.running.value);
    }
  })().catch((error: unknown) => changed.abort(error));
  return { signal: changed.signal, [Symbol.dispose]: () => over.abort() };
}

/** Renews the certificate of the kubelet's API if necessary. Returns whether the kubelet has to restart to use it. */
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
 * Returns a signal that is aborted when the kubelet has to restart to use a new certificate: on a worker when the
 * cluster has a new CA, and on a control plane when its serving certificate is reissued, such as for a new address.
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
 * Removes the kubelet's kubeconfig when it has another API server or other CAs than the configuration. The
 * kubelet writes it only when there is none.
 */
async function removeStaleKubeconfig({ endpoint, ca }: BootstrapCredentials): Promise<void> {
  try {
    const target = await kubeletTarget();
    if (!target || (target.url === endpoint && target.ca === ca)) return;
  } catch {
    // The file is damaged.
  }
  await Deno.remove(KUBELET_KUBECONFIG);
}

/**
 * Creates the source directories of the plan's mounts. Returns the container without the mounts whose
 * directory cannot be created: with them, the kubelet would not start.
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

/**
 * Checks that the API server accepts the token.
 *
 * @throws {Error} if it rejects the token, or if another CA has signed its certificate
 * @throws {UnreachableError} if it does not respond; it may not be running yet
 */
export async function checkBootstrapCredentials(
  { endpoint, ca, token }: BootstrapCredentials,
): Promise<void> {
  using http = new SecureHttp({ url: endpoint, ca });
  const headers = { authorization: `Bearer ${token}` };
  try {
    await http.text("GET", "/api", { headers, timeoutMs: 30_000 });
  } catch (error) {
    if (error instanceof HttpError && error.status === 401) {
      throw new Error(
        `The API server at "${endpoint}" does not know cluster.token: it has to be that of the ` +
          "control plane's configuration",
        { cause: error },
      );
    }
    if (!(error instanceof UnreachableError)) return;
    if (/invalid peer certificate/.test(error.message)) {
      throw new Error(`${error.message}${certificateRemedy(error.message)}`, { cause: error });
    }
    throw new UnreachableError(
      `${error.message}; this node cannot join Kubernetes until the API server is reachable: ` +
        "check that the control plane is running and that cluster.controlPlane.endpoint is correct",
      { cause: error },
    );
  }
}

/** Returns what to correct if the certificate of the API server is refused. */
function certificateRemedy(reason: string): string {
  if (reason.endsWith("check the clock")) return "";
  return /not valid for name/.test(reason)
    ? "; add the host in cluster.controlPlane.endpoint to cluster.apiServer.certSANs of the control planes"
    : ": cluster.ca and cluster.controlPlane.endpoint have to be those of the control plane's configuration";
}

/**
 * Returns a function that immediately returns the result of the last completed attempt. It also starts the
 * next attempt, at the earliest `pauseMs` after the end of the previous one. So an attempt may take longer
 * than a health check.
 */
export function repeatSlowly<T>(
  pauseMs: number,
  now: () => number,
): (attempt: () => Promise<T>) => Promise<T | undefined> {
  let last: Promise<T | undefined> = Promise.resolve(undefined);
  let nextMs = -Infinity;
  return (attempt) => {
    if (now() >= nextMs) {
      nextMs = Infinity;
      const current = attempt();
      const done = (): void => {
        last = current;
        nextMs = now() + pauseMs;
      };
      current.then(done, done);
    }
    return last;
  };
}

/** Returns a function that throws the error of an attempt only after `graceMs` of failures. */
export function ignoreBriefErrors(
  graceMs: number,
  now: () => number,
): (attempt: () => Promise<void>) => Promise<void> {
  let failingSince: number | undefined;
  return async (attempt) => {
    try {
      await attempt();
      failingSince = undefined;
    } catch (error) {
      failingSince ??= now();
      if (now() - failingSince >= graceMs) throw error;
    }
  };
}
