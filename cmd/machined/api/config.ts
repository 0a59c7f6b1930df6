/** The configuration service: applies, checks and generates machine configurations. */
import type { MessageInitShape } from "@bufbuild/protobuf";
import { durationMs, timestampDate } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { CLIENT_CERT_MS, CLIENT_ROLES } from "$lib/access/mod.ts";
import {
  type ConfigKind,
  configuredEtcd,
  configuredKubernetes,
  createAdminIdentity,
  createClientIdentity,
  encodeConfig,
  existingClusterSecrets,
  generateConfig,
  type GenerateInput,
  isControlPlane,
  newClusterSecrets,
  splitUrl,
  withNetworkPolicies,
} from "$lib/config/mod.ts";
import { OutsideValidityError } from "$lib/pki/mod.ts";
import { addContext, contextOf, Talosconfig } from "$lib/talosconfig/mod.ts";
import type { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import {
  type GenerateConfigurationRequest,
  type GenerateConfigurationResponseSchema,
  MachineConfig_MachineType as MachineType,
  type NetworkConfig,
  type NetworkDeviceConfig,
} from "$proto/machine/machine_pb.ts";
import type { ConfigChanges } from "../trial/changes.ts";
import { alreadyConfigured } from "../config/refusals.ts";
import type { ConfigStore, RunningConfig } from "../config/store.ts";
import { applyFirstRequest, applyRequest, modeOf, trialMs, warningFields } from "./apply.ts";
import type { MachineApi } from "./handlers.ts";

/** Applies a new configuration. */
export function configurationApi(
  { changes }: { readonly changes: Pick<ConfigChanges, "apply" | "try"> },
): MachineApi<"applyConfiguration"> {
  return { applyConfiguration: (request, context) => applyRequest(changes, request, context) };
}

/**
 * Checks a configuration without applying it, or tries one and rolls it back unless it is
 * confirmed.
 */
export function configurationService(
  { changes }: { readonly changes: Pick<ConfigChanges, "check" | "try" | "confirm" | "textOf"> },
): ServiceImpl<typeof ConfigurationService> {
  return {
    async check(request) {
      const { data, auto, allowReplacedSecrets, skipTrial, skipWorkloadCheck, afterTakeover } =
        request;
      const checked = await changes.check(data, auto ? "auto" : modeOf(request), {
        allowReplacedSecrets,
        skipTrial,
        skipWorkloadCheck,
        afterTakeover,
      });
      const { diff, refusal = "", effects, mode } = checked;
      const lists = { ...warningFields(checked), effects: [...effects] };
      return { messages: [{ diff, refusal, ...lists, reboots: mode === "reboot" }] };
    },
    async read({ change }) {
      return { messages: [{ data: new TextEncoder().encode(await changes.textOf(change)) }] };
    },
    async try({ data, timeout, allowReplacedSecrets }, { signal }) {
      const options = { allowReplacedSecrets, signal };
      const tried = await changes.try(data, trialMs(timeout), undefined, options);
      return { messages: [{ warnings: [...tried.warnings] }] };
    },
    async confirm() {
      await changes.confirm();
      return { messages: [{}] };
    },
  };
}

const KINDS: Readonly<Partial<Record<MachineType, ConfigKind>>> = {
  [MachineType.TYPE_INIT]: "init",
  [MachineType.TYPE_CONTROL_PLANE]: "controlplane",
  [MachineType.TYPE_JOIN]: "join",
};

/** Generates configurations for new machines and for clients of this cluster. */
export function generateApi(
  { config }: { readonly config: Pick<ConfigStore, "running"> },
): MachineApi<"generateConfiguration" | "generateClientConfiguration"> {
  return {
    async generateClientConfiguration({ roles, crtTtl }) {
      const { secrets: { ca }, clusterName } = clusterOf(config.running.value);
      const lifetimeMs = crtTtl ? durationMs(crtTtl) : CLIENT_CERT_MS;
      if (!(lifetimeMs > 0)) throw invalid("crt_ttl must be positive");
      if (roles.length === 0 || !roles.every((role) => CLIENT_ROLES.some((one) => one === role))) {
        throw invalid(`roles must be one or more of ${CLIENT_ROLES.join(", ")}`);
      }
      const request = { ca, now: new Date(), roles, lifetimeMs };
      const { crt, key } = await rejectInvalid(() => createClientIdentity(request));
      const context = contextOf({ ca: ca.crt, crt, key }, { endpoints: ["127.0.0.1"] });
      const talosconfig = addContext(Talosconfig.empty(), clusterName, context).toString();
      const encode = (text: string) => new TextEncoder().encode(text);
      return {
        messages: [{
          ca: encode(ca.crt),
          crt: encode(crt),
          key: encode(key),
          talosconfig: encode(talosconfig),
        }],
      };
    },
    async generateConfiguration(request) {
      return await generate(request, kindOf(request), clusterOf(config.running.value));
    },
  };
}

/**
 * The calls that configure a node in maintenance mode. Clients have no certificate there, so they
 * only get the secrets of a new cluster, never those of this node. Once the node has a
 * configuration, all these calls fail.
 */
export function maintenanceApi(
  { changes, config }: {
    readonly changes: Pick<ConfigChanges, "apply">;
    readonly config: Pick<ConfigStore, "running">;
  },
): MachineApi<"applyConfiguration" | "generateConfiguration"> {
  return {
    applyConfiguration: (request) => applyFirstRequest(changes, request),
    async generateConfiguration(request) {
      if (config.running.value) throw alreadyConfigured();
      const kind = kindOf(request);
      if (kind === "join") {
        throw invalid("this node is in maintenance mode and is not part of a cluster yet");
      }
      const secrets = await rejectInvalid(() => newClusterSecrets({ now: timeOf(request) }));
      return await generate(request, kind, { secrets, clusterName: "" });
    },
  };
}

/** What a new node has in common with its cluster. */
type Cluster = Pick<GenerateInput, "secrets" | "clusterName" | "kubernetesVersion" | "etcdImage">;

async function generate(
  request: GenerateConfigurationRequest,
  kind: ConfigKind,
  cluster: Cluster,
): Promise<MessageInitShape<typeof GenerateConfigurationResponseSchema>> {
  const { secrets } = cluster;
  const input = inputOf(request, cluster);
  const text = await rejectInvalid(() =>
    encodeConfig(generateConfig(kind, input), { examples: true })
  );
  const data = secrets.networkPolicies ? withNetworkPolicies(text) : text;
  const admin = await rejectInvalid(() =>
    createAdminIdentity({ ca: secrets.ca, now: timeOf(request) })
  );
  const endpoints = [splitUrl(input.endpoint).host];
  const context = contextOf({ ca: secrets.ca.crt, ...admin }, { endpoints });
  const talosconfig = addContext(Talosconfig.empty(), input.clusterName, context).toString();
  const encoder = new TextEncoder();
  return {
    messages: [{ data: [encoder.encode(data)], talosconfig: encoder.encode(talosconfig) }],
  };
}

/** Returns the time of the client, if it sent one: the clock of a new machine may be wrong. */
function timeOf({ overrideTime }: GenerateConfigurationRequest): Date {
  return overrideTime ? timestampDate(overrideTime) : new Date();
}

/** Returns the cluster of this machine. @throws {ConnectError} unless it is a control plane */
function clusterOf(running: RunningConfig | undefined): Cluster {
  if (!running) {
    throw new ConnectError(
      "Cannot generate a configuration: this node is not configured yet",
      Code.FailedPrecondition,
    );
  }
  if (!isControlPlane(running.config)) {
    throw new ConnectError(
      "Cannot generate a configuration on a worker: select a control plane node",
      Code.FailedPrecondition,
    );
  }
  try {
    const clusterName = running.config.cluster.clusterName ?? "";
    const kubernetesVersion = configuredKubernetes(running.config);
    const etcdImage = configuredEtcd(running.config);
    const secrets = existingClusterSecrets(running.config);
    return { secrets, clusterName, kubernetesVersion, etcdImage };
  } catch (error) {
    throw new ConnectError((error as Error).message, Code.FailedPrecondition);
  }
}

function kindOf({ configVersion, machineConfig }: GenerateConfigurationRequest): ConfigKind {
  if (configVersion !== "v1alpha1") {
    throw invalid(`unknown config version ${JSON.stringify(configVersion)}`);
  }
  const kind = KINDS[machineConfig?.type ?? MachineType.TYPE_UNKNOWN];
  if (kind === undefined) {
    throw invalid("machine_config.type must be init, controlplane or join");
  }
  return kind;
}

/** Default versions of Talos 0.x clients. They do not run here and are ignored. */
const OLD_KUBERNETES = /^v?1\.(19|2[0-3])\./;

function inputOf(
  { clusterConfig, machineConfig }: GenerateConfigurationRequest,
  cluster: Cluster,
): GenerateInput {
  const { dnsDomain, cniConfig } = clusterConfig?.clusterNetwork ?? {};
  const { installDisk, installImage } = machineConfig?.installConfig ?? {};
  const { kubernetesVersion, networkConfig } = machineConfig ?? {};
  return {
    ...cluster,
    ...(clusterConfig?.name ? { clusterName: clusterConfig.name } : {}),
    endpoint: clusterConfig?.controlPlane?.endpoint ?? "",
    ...(dnsDomain ? { dnsDomain } : {}),
    ...(cniConfig?.name ? { cni: { name: cniConfig.name, urls: cniConfig.urls } } : {}),
    ...(clusterConfig?.allowSchedulingOnMasters ? { allowSchedulingOnMasters: true } : {}),
    ...(installDisk ? { installDisk } : {}),
    ...(installImage ? { installImage } : {}),
    ...(kubernetesVersion && !OLD_KUBERNETES.test(kubernetesVersion)
      ? { kubernetesVersion: kubernetesVersion.replace(/^v/, "") }
      : {}),
    ...(networkConfig ? { network: networkOf(networkConfig) } : {}),
  };
}

function networkOf({ hostname, interfaces }: NetworkConfig): NonNullable<GenerateInput["network"]> {
  return {
    ...(hostname ? { hostname } : {}),
    ...(interfaces.length > 0 ? { interfaces: interfaces.map(deviceOf) } : {}),
  };
}

type Device = NonNullable<NonNullable<GenerateInput["network"]>["interfaces"]>[number];

function deviceOf(device: NetworkDeviceConfig): Device {
  const { cidr, mtu, dhcp, ignore, dhcpOptions, routes } = device;
  return {
    interface: device.interface,
    mtu,
    ...(cidr ? { cidr } : {}),
    ...(dhcp ? { dhcp } : {}),
    ...(ignore ? { ignore } : {}),
    ...(dhcpOptions ? { dhcpOptions: { routeMetric: dhcpOptions.routeMetric } } : {}),
    ...(routes.length > 0
      ? { routes: routes.map(({ network, gateway, metric }) => ({ network, gateway, metric })) }
      : {}),
  };
}

/** Returns the result of `make`. A TypeError or RangeError becomes InvalidArgument. */
async function rejectInvalid<T>(make: () => T | Promise<T>): Promise<T> {
  try {
    return await make();
  } catch (error) {
    const isInvalid = error instanceof TypeError || error instanceof RangeError ||
      error instanceof OutsideValidityError;
    throw isInvalid ? invalid(error.message) : error;
  }
}

function invalid(reason: string): ConnectError {
  return new ConnectError(`Cannot generate a configuration: ${reason}`, Code.InvalidArgument);
}
