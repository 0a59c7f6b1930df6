/** Clients for this node's etcd and API server, and the addresses of the other control planes. */
import { Buffer } from "node:buffer";
import { lookup } from "node:dns/promises";
import { parse } from "yaml";
import { aborted } from "$lib/clock/mod.ts";
import { get, oncePerSpec, type StateReader } from "$lib/cosi/mod.ts";
import {
  checkHealth,
  EtcdClient,
  EtcdError,
  type EtcdTarget,
  memberStatus,
} from "$lib/etcd/mod.ts";
import type { SecureTarget } from "$lib/http/mod.ts";
import { type Endpoints, type KubeCall, KubeClient, KubeError, TYPES } from "$lib/kube/mod.ts";
import { decodePem, encodePem, type PemPair } from "$lib/pki/mod.ts";
import {
  ETCD_SECRETS,
  EtcdSecrets,
  type EtcdSecretsSpec,
  K8S_CERTS,
  KubernetesSecrets,
  type KubernetesSecretsSpec,
  ROOT_ETCD,
  ROOT_K8S,
  type RootEtcdSpec,
  type RootKubernetesSpec,
  RootSecrets,
} from "$lib/resources/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { TRUSTD_PORT } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { StateVolume } from "../config/state_volume.ts";
import { ClusterRecord } from "./cluster_record.ts";
import {
  clientUrl,
  DataDirectory,
  ETCD_DATA_DIR,
  ETCD_SNAPSHOT,
  ETCD_UID,
  LOCAL_ETCD,
  MemberRecord,
  SnapshotFile,
} from "./data.ts";

/** Creates clients for etcd and Kubernetes with the certificates of this machine. */
export class EtcdAccess {
  constructor(
    readonly deps: {
      readonly state: StateReader;
      /** This machine's own addresses. */
      readonly addresses: () => readonly string[];
      /** URL of its own member. Default: on loopback. */
      readonly localUrl?: string;
      /** Returns the URL of KubePrism, if it is on. */
      readonly balancerUrl?: () => string | undefined;
    },
  ) {}

  /**
   * Returns a client for the member on this machine.
   *
   * @throws {StateError} while there are no certificates
   */
  async local(): Promise<EtcdClient> {
    return await this.at([this.#localUrl]);
  }

  /** Returns a client for the members with these URLs. */
  async at(endpoints: readonly string[]): Promise<EtcdClient> {
    return new EtcdClient(await this.target(endpoints));
  }

  /** Returns what a client needs. Default: for the member on this machine. */
  async target(endpoints: readonly string[] = [this.#localUrl]): Promise<EtcdTarget> {
    const { state } = this.deps;
    const root = await get(state, RootSecrets, ROOT_ETCD) as RootEtcdSpec;
    const secrets = await get(state, EtcdSecrets, ETCD_SECRETS);
    return etcdTarget(root, secrets, endpoints);
  }

  /**
   * Returns a client for the member on this machine. It calls another member if that one does not
   * respond.
   */
  async any(signal: AbortSignal): Promise<EtcdClient> {
    const limited = AbortSignal.any([signal, AbortSignal.timeout(ENDPOINT_TIMEOUT_MS)]);
    const others = await this.others(limited).catch(() => []);
    return await this.at([this.#localUrl, ...others]);
  }

  /**
   * Returns a Kubernetes client with administrator rights. Default: for the endpoint of the control
   * plane.
   */
  async kube(endpoint?: string): Promise<KubeClient> {
    const root = await get(this.deps.state, RootSecrets, ROOT_K8S) as RootKubernetesSpec;
    const certificates = await get(this.deps.state, KubernetesSecrets, K8S_CERTS);
    return new KubeClient(kubeTarget(endpoint ?? root.endpoint, root, certificates));
  }

  /** Like `kube()`, through KubePrism if it is on. */
  async anyKube(): Promise<KubeClient> {
    return await this.kube(this.deps.balancerUrl?.());
  }

  /**
   * Returns the URLs of the other members. Each runs next to an API server, and Kubernetes lists
   * those as the endpoints of its own service.
   *
   * @throws {KubeError | UnreachableError} if no API server responds at the control plane's
   * endpoint
   */
  async others(signal: AbortSignal): Promise<string[]> {
    const own = new Set(this.deps.addresses());
    const ask = async (url?: string) => {
      using kube = await this.kube(url);
      const others = (await apiServersOf(kube, { signal })).filter(({ ip }) => !own.has(ip));
      const chosen = await chosenAddresses(kube, { signal }).catch(() => undefined);
      return others.map(({ ip }) => clientUrl(chosen?.get(ip) ?? ip));
    };
    // The error of the endpoint says more than that of KubePrism.
    return await ask().catch((error) => {
      const url = this.deps.balancerUrl?.();
      return url ? ask(url).catch(() => Promise.reject(error)) : Promise.reject(error);
    });
  }

  /**
   * Returns whether an API server runs at the control plane's endpoint. One that is not ready
   * counts, and so does one whose certificate is refused.
   */
  async endpointAnswers(signal: AbortSignal): Promise<boolean> {
    try {
      using kube = await this.kube();
      await kube.ready({ signal: AbortSignal.any([signal, AbortSignal.timeout(SEARCH_MS)]) });
      return true;
    } catch (error) {
      return error instanceof KubeError || /invalid peer certificate/.test(messageOf(error));
    }
  }

  /**
   * Returns the client URL of another etcd member at one of these hosts, or undefined. By default,
   * ignores members without a majority, because they can be left over from a lost cluster.
   */
  async findRunning(
    hosts: readonly string[],
    signal: AbortSignal,
    { needsMajority = true }: FindOptions = {},
  ): Promise<string | undefined> {
    const own = new Set(this.deps.addresses());
    const answers = hosts.map(async (host) => {
      const addresses = (await lookup(host, { all: true })).map(({ address }) => address);
      const others = addresses.filter((ip) => !own.has(ip));
      return await Promise.any(others.map(async (ip) => {
        const url = clientUrl(ip);
        using etcd = await this.at([url]);
        if (needsMajority) await checkHealth(etcd, { signal });
        else await memberStatus(etcd, { signal }).catch(unlessFromMember);
        return url;
      }));
    });
    return await Promise.race([
      Promise.any(answers).catch(() => undefined),
      aborted(signal).then(() => undefined),
    ]);
  }

  get #localUrl(): string {
    return this.deps.localUrl ?? LOCAL_ETCD;
  }
}

/**
 * Throws an error unless it shows that a member runs. A member that holds the virtual IP has a
 * certificate of the right CA without that address.
 */
function unlessFromMember(error: unknown): void {
  if (!(error instanceof EtcdError) && !/not valid for name/.test(messageOf(error))) throw error;
}

interface FindOptions {
  /** Whether to ignore members that do not reach a majority. Default: true. */
  readonly needsMajority?: boolean;
}

/** How long to look for an existing etcd cluster. */
const SEARCH_MS = 5_000;

/**
 * Returns the client URL of an etcd member on another machine, or undefined if none is found. Looks
 * for members that Kubernetes lists, and at these hosts, because Kubernetes starts minutes after
 * etcd.
 */
export async function findCluster(
  access: Pick<EtcdAccess, "others" | "findRunning">,
  hosts: readonly string[],
  signal: AbortSignal,
  options: FindOptions = {},
): Promise<string | undefined> {
  const limited = AbortSignal.any([signal, AbortSignal.timeout(SEARCH_MS)]);
  const [[listed], running] = await Promise.all([
    access.others(limited).catch(() => []),
    hosts.length > 0 ? access.findRunning(hosts, limited, options) : undefined,
  ]);
  return listed ?? running;
}

/**
 * Returns how many machines have priority if several control planes are bootstrapped at the same
 * time: those at earlier addresses in `hosts`. Control planes usually have the same hosts in their
 * configurations. Omits addresses without trustd, which runs on all control planes: a load balancer
 * may forward the machine API to this machine.
 *
 * @param own this machine's addresses
 * @param dial connects to a port. Rejects if that fails
 */
export async function countPreceding(
  hosts: readonly string[],
  own: readonly string[],
  dial: (to: { readonly host: string; readonly port: number }) => Promise<unknown>,
): Promise<number> {
  const found = await Promise.all(
    hosts.map((host) => lookup(host, { all: true }).catch(() => [])),
  );
  // Name servers return the addresses of a name in any order.
  const ordered = found.flatMap((some) => some.map(({ address }) => address).toSorted());
  const addresses = [...new Set(ordered)].filter((ip) => !/^(127\.|::1$)/.test(ip));
  const position = addresses.findIndex((ip) => own.includes(ip));
  const earlier = position < 0 ? addresses : addresses.slice(0, position);
  const dialled = await Promise.allSettled(
    earlier.map((host) => dial({ host, port: TRUSTD_PORT })),
  );
  return dialled.filter(({ status }) => status === "fulfilled").length;
}

/**
 * Returns client URLs of other members. Looks at the control planes that this machine knows before
 * it asks Kubernetes: the endpoint can be this machine, whose API server waits for etcd.
 *
 * @throws {KubeError | UnreachableError} if neither a known control plane nor Kubernetes responds
 */
export async function findOthers(
  access: Pick<EtcdAccess, "others" | "findRunning">,
  known: readonly string[],
  signal: AbortSignal,
): Promise<string[]> {
  const limited = AbortSignal.any([signal, AbortSignal.timeout(SEARCH_MS)]);
  const running = known.length > 0 ? await access.findRunning(known, limited) : undefined;
  return running === undefined ? await access.others(signal) : [running];
}

/** The last call of `talosctl bootstrap` for this machine. */
export interface BootstrapRequest {
  /** Whether this machine may start a new cluster. */
  requested: boolean;
  /** Whether it may do so although it was a member before. */
  forced?: boolean;
  /** Why the cluster was not recovered from a snapshot. */
  fault?: Problem | undefined;
}

/** Everything that the service `etcd` and the API need to manage the member. */
export interface EtcdParts {
  readonly access: EtcdAccess;
  readonly data: DataDirectory;
  readonly memberRecord: MemberRecord;
  readonly clusterRecord: ClusterRecord;
  readonly snapshotFile: SnapshotFile;
  readonly bootstrap: BootstrapRequest;
}

/** Creates the parts with the paths of a real machine. */
export function etcdParts(
  deps: {
    readonly state: StateReader;
    readonly addresses: () => readonly string[];
    readonly balancerUrl: () => string | undefined;
    readonly volume: StateVolume;
  },
): EtcdParts {
  return {
    access: new EtcdAccess(deps),
    data: new DataDirectory(ETCD_DATA_DIR, ETCD_UID),
    memberRecord: new MemberRecord(deps.volume),
    clusterRecord: new ClusterRecord(ETCD_DATA_DIR, deps.volume.file("etcd-cluster.json")),
    snapshotFile: new SnapshotFile(ETCD_SNAPSHOT, ETCD_UID),
    bootstrap: { requested: false },
  };
}

/** Returns the connection data for etcd, with the certificate of this member. */
export function etcdTarget(
  { etcdCA }: RootEtcdSpec,
  { etcdPeer }: EtcdSecretsSpec,
  endpoints: readonly string[] = [LOCAL_ETCD],
): EtcdTarget {
  return { endpoints, ca: etcdCA.crt, client: etcdPeer };
}

/**
 * Returns the connection data of an administrator for an API server.
 *
 * @throws {Error} without a certificate
 */
export function kubeTarget(
  url: string,
  { acceptedCAs }: RootKubernetesSpec,
  secrets: KubernetesSecretsSpec,
): SecureTarget {
  const client = administrator(secrets);
  if (!client) throw new Error("Cannot reach the API server: the kubeconfig has no certificate");
  return { url, ca: acceptedCAs, client };
}

/** Returns the URL of the API server on this machine. */
export function localApiUrl({ localPort }: { readonly localPort: number }): string {
  return `https://127.0.0.1:${localPort}`;
}

/** How long to look for other members. After that, only the local one is called. */
const ENDPOINT_TIMEOUT_MS = 10_000;

/** The kubeconfig that the kubelet writes when it has a certificate. */
export const KUBELET_KUBECONFIG = "/etc/kubernetes/kubeconfig-kubelet";

/** The annotation of a Node with the address of its member, if subnets have chosen it. */
export const ETCD_ADDRESS = "talos.dev/etcd-address";

/** Returns these addresses by those of their Nodes, at which etcd may not listen. */
async function chosenAddresses(kube: KubeClient, call: KubeCall): Promise<Map<string, string>> {
  const select = { labelSelector: "node-role.kubernetes.io/control-plane" };
  const { items } = await kube.list(TYPES.nodes, select, call);
  return new Map(items.flatMap(({ metadata, status }) => {
    const chosen = metadata.annotations?.[ETCD_ADDRESS];
    const { addresses = [] } = (status ?? {}) as { addresses?: { address: string }[] };
    return chosen ? addresses.map(({ address }) => [address, chosen] as const) : [];
  }));
}

/** Where an API server listens. */
export interface ApiServer {
  readonly ip: string;
  readonly port: number;
}

/** Returns the API servers, which Kubernetes lists as the endpoints of its own service. */
export async function apiServersOf(kube: KubeClient, call: KubeCall): Promise<ApiServer[]> {
  const place = { namespace: "default", name: "kubernetes" };
  const endpoints = await kube.find<Endpoints>(TYPES.endpoints, place, call);
  return (endpoints?.subsets ?? []).flatMap(({ addresses = [], ports }) =>
    addresses.map(({ ip }) => ({ ip, port: ports?.[0]?.port ?? 6443 }))
  );
}

/**
 * The kubeconfig of the kubelet that was parsed last. It is read every few seconds and rarely
 * changes.
 */
let kubeletConfig = { text: "", parts: partsOf(undefined) };

/**
 * Returns the address and credentials with which this node's kubelet connects to the API server.
 * Undefined before it has a certificate.
 */
export async function kubeletTarget(
  read: (path: string) => Promise<string> = Deno.readTextFile,
): Promise<SecureTarget | undefined> {
  try {
    const text = await read(KUBELET_KUBECONFIG);
    if (text !== kubeletConfig.text) kubeletConfig = { text, parts: partsOf(parse(text)) };
    const { cluster, user } = kubeletConfig.parts;
    const pem = await read(user["client-certificate"] ?? "");
    const ca = cluster["certificate-authority-data"];
    return {
      url: cluster["server"] ?? "",
      ca: ca === undefined ? await read(cluster["certificate-authority"] ?? "") : decodeBase64(ca),
      // The kubelet stores both in one file.
      client: { crt: blocks(pem, /CERTIFICATE/), key: blocks(pem, /PRIVATE KEY/) },
    };
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
}

type KubeconfigFields = Readonly<Record<string, string | undefined>>;

function partsOf(
  kubeconfig: unknown,
): { readonly cluster: KubeconfigFields; readonly user: KubeconfigFields } {
  const { clusters, users } = (kubeconfig ?? {}) as {
    readonly clusters?: readonly { readonly cluster?: KubeconfigFields }[];
    readonly users?: readonly { readonly user?: KubeconfigFields }[];
  };
  return { cluster: clusters?.[0]?.cluster ?? {}, user: users?.[0]?.user ?? {} };
}

function blocks(pem: string, kind: RegExp): string {
  return decodePem(pem).filter(({ label }) => kind.test(label))
    .map(({ label, der }) => encodePem(label, der)).join("");
}

/** Returns the administrator certificate from the secrets of a control plane. */
export const administrator = oncePerSpec(({ adminKubeconfig }: KubernetesSecretsSpec) =>
  adminOf(adminKubeconfig)
);

/**
 * Returns the administrator certificate in a kubeconfig of `encodeKubeconfig`. Undefined if there
 * is none.
 */
export function adminOf(kubeconfig: string): PemPair | undefined {
  const file: unknown = parse(kubeconfig);
  const user = (file as { users?: { user?: Record<string, unknown> }[] })?.users?.[0]?.user;
  const crt = user?.["client-certificate-data"];
  const key = user?.["client-key-data"];
  if (typeof crt !== "string" || typeof key !== "string") return undefined;
  return { crt: decodeBase64(crt), key: decodeBase64(key) };
}

function decodeBase64(encoded: string): string {
  return Buffer.from(encoded, "base64").toString();
}
