/** Issues the certificates of etcd and of the control plane. */
import { stringify } from "yaml";
import type { Clock } from "$lib/clock/mod.ts";
import { canonicalIp } from "$lib/codec/mod.ts";
import {
  type Controller,
  type ControllerRuntime,
  exclusive,
  type Input,
  type Pass,
  weak,
} from "$lib/cosi/mod.ts";
import {
  hoursMs,
  inspectCertificate,
  issueLeaf,
  isUsable,
  keyMatches,
  NO_SANS,
  type PemPair,
  type Sans,
  sans,
  splitCertificates,
  type Subject,
  type Usage,
  type UsePeriod,
  usePeriod,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import {
  ACTIVE_CONFIG,
  CURRENT_ADDRESSES,
  ETCD_SECRETS,
  EtcdSecrets,
  HOSTNAME,
  HostnameStatus,
  K8S_CERTS,
  KubernetesSecrets,
  type KubernetesSecretsSpec,
  NODE_TIME,
  NodeAddress,
  ROOT_ETCD,
  ROOT_K8S,
  type RootEtcdSpec,
  type RootKubernetesSpec,
  RootSecrets,
  Service,
  TimeStatus,
} from "$lib/resources/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import { administrator } from "../../etcd/access.ts";
import { type HostNames, UNNAMED } from "../../identity/names.ts";
import { advertisedApiNames, advertisedEtcdNames } from "./advertised_names.ts";

export interface LeafRequirements {
  readonly ca: PemPair;
  readonly subject: Subject;
  readonly sans: Sans;
  readonly usages: readonly Usage[];
  readonly lifetimeMs: number;
}

/** A certificate, and when to check it again. */
export interface CurrentLeaf {
  readonly leaf: PemPair;
  readonly renewAtMs: number;
}

/** The period in which to use a certificate, and the requirements that it meets. */
interface CheckedLeaf extends UsePeriod {
  readonly requirements: string;
}

/**
 * Certificates that were accepted. Verifying one takes milliseconds, and the controllers run often.
 */
const checked = new WeakMap<PemPair, CheckedLeaf>();

/**
 * Returns the `present` certificate if it meets the requirements and need not be renewed yet.
 * Otherwise issues a new one.
 */
export async function ensureLeaf(
  present: PemPair | undefined,
  requirements: LeafRequirements,
  now: Date,
): Promise<CurrentLeaf> {
  const period = present && await checkCached(present, requirements, now);
  if (present && period) return { leaf: present, renewAtMs: period.renewAtMs };
  const leaf = await issueLeaf({ kind: "ecdsa-p256", ...requirements, now });
  return { leaf, renewAtMs: usePeriod(inspectCertificate(leaf.crt), now).renewAtMs };
}

/** Like check(), but verifies a certificate only once for the same requirements. */
async function checkCached(
  leaf: PemPair,
  requirements: LeafRequirements,
  now: Date,
): Promise<UsePeriod | undefined> {
  const { ca, subject, sans, usages } = requirements;
  const wanted = JSON.stringify([ca.crt, subject, sans, usages]);
  const known = checked.get(leaf);
  // A certificate never outlives its CA, so its own validity period is sufficient.
  if (known?.requirements === wanted && isUsable(now.getTime(), known)) return known;
  const period = await check(leaf, requirements, now);
  if (period) checked.set(leaf, { requirements: wanted, ...period });
  return period;
}

/**
 * Returns the period in which to use a certificate, or undefined if it does not meet the
 * requirements now.
 */
async function check(
  leaf: PemPair,
  requirements: LeafRequirements,
  now: Date,
): Promise<UsePeriod | undefined> {
  try {
    // The other CAs of a bundle are accepted, but only the first one signs.
    const [ca = ""] = splitCertificates(requirements.ca.crt);
    // Also fails if the clock was set back to before the certificate was issued.
    await verifyCertificate({ crt: leaf.crt, ca, now });
    const certificate = inspectCertificate(leaf.crt);
    const { subject, sans, usages } = certificate;
    const period = usePeriod(certificate, now);
    const isGood = isUsable(now.getTime(), period) && keyMatches(leaf.crt, leaf.key) &&
      subject.commonName === requirements.subject.commonName &&
      sameSet(subject.organization ?? [], requirements.subject.organization ?? []) &&
      sameSet(sans.ips.map(canonicalIp), requirements.sans.ips.map(canonicalIp)) &&
      sameSet(sans.dns, requirements.sans.dns) && sameSet(usages, requirements.usages);
    return isGood ? period : undefined;
  } catch {
    return undefined;
  }
}

function sameSet(a: readonly string[], b: readonly string[]): boolean {
  return new Set(a).size === new Set(b).size && a.every((item) => b.includes(item));
}

const NETWORKD = "networkd";
const TIMED = "timed";

/** The inputs of `canIssue`. */
const READINESS_INPUTS: readonly Input[] = [
  weak(Service, NETWORKD),
  weak(Service, TIMED),
  weak(TimeStatus, NODE_TIME),
];

/**
 * Returns whether the node has its names and addresses, and whether timed has tried to set the
 * clock. It does not have to succeed, so nodes without time servers get certificates too.
 */
async function canIssue(pass: Pass): Promise<boolean> {
  const network = await pass.find(Service, NETWORKD);
  const time = await pass.find(TimeStatus, NODE_TIME);
  const timed = await pass.find(Service, TIMED);
  return (network?.healthy ?? false) && ((time?.synced ?? false) || (timed?.healthy ?? false));
}

/** The node can get its name and addresses long after networkd is ready. */
const NAME_INPUTS: readonly Input[] = [
  weak(HostnameStatus, HOSTNAME),
  weak(NodeAddress, CURRENT_ADDRESSES),
  weak(MachineConfigResource, ACTIVE_CONFIG),
];

/** How often to compare names and addresses with the certificate. */
const CHECK_PERIOD_MS = 30_000;
/** Ten years, as in Talos 0.9. */
const ETCD_CERT_LIFETIME_MS = hoursMs(87_600);

/** Updates the EtcdSecrets resource when the node has its names and the time. */
export class EtcdController implements Controller {
  readonly name = "secrets.EtcdController";
  readonly inputs = [weak(RootSecrets, ROOT_ETCD), ...READINESS_INPUTS, ...NAME_INPUTS];
  readonly outputs = [exclusive(EtcdSecrets)];

  constructor(readonly deps: { hostNames: () => HostNames; clock: Pick<Clock, "now"> }) {}

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const root = await pass.find(RootSecrets, ROOT_ETCD);
      if (!root) continue;
      // Keep the certificate while networkd restarts, because etcd uses it.
      pass.keepOutputs();
      if (!await canIssue(pass)) continue;
      pass.pollAfter(CHECK_PERIOD_MS);
      const host = this.deps.hostNames();
      if (host.hostname === UNNAMED) continue;
      const present = (await pass.find(EtcdSecrets, ETCD_SECRETS))?.etcdPeer;
      const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
      const external = advertisedEtcdNames(config);
      const requirements = peerRequirements((root as RootEtcdSpec).etcdCA, { ...host, external });
      const now = new Date(this.deps.clock.now());
      const { leaf } = await ensureLeaf(present, requirements, now);
      await pass.put(EtcdSecrets, ETCD_SECRETS, { etcdPeer: leaf });
    }
  }
}

/** Returns the requirements for the certificate of etcd on this host. */
export function peerRequirements(
  ca: PemPair,
  { hostname, addresses, external = [] }: HostNames,
): LeafRequirements {
  const loopback = addresses.some((address) => address.includes(":"))
    ? ["127.0.0.1", "::1"]
    : ["127.0.0.1"];
  return {
    ca,
    subject: { commonName: hostname },
    sans: sans([...addresses, ...external, ...loopback, hostname, "localhost"]),
    usages: ["serverAuth", "clientAuth"],
    lifetimeMs: ETCD_CERT_LIFETIME_MS,
  };
}

const KUBERNETES_CERT_LIFETIME_MS = hoursMs(24 * 365);
/**
 * Maximum time by which a machine shortens this lifetime at random. A renewal restarts the API
 * server. Control planes that started together would otherwise restart all API servers at the same
 * time.
 */
const LIFETIME_SPREAD_MS = hoursMs(24 * 30);
/** How often to compare the certificates with the clock. */
const CLOCK_PERIOD_MS = 60_000;

/** The requirements for the certificates of a control plane. */
export interface KubernetesRequirements {
  readonly apiServer: LeafRequirements;
  readonly apiServerKubeletClient: LeafRequirements;
  readonly frontProxy: LeafRequirements;
  readonly controllerManager: LeafRequirements;
  readonly scheduler: LeafRequirements;
  readonly admin: LeafRequirements;
}

/** Returns the requirements for the certificates of a control plane. */
function kubernetesRequirements(
  root: RootKubernetesSpec,
  lifetimeMs: number,
): KubernetesRequirements {
  const client = {
    sans: NO_SANS,
    usages: ["clientAuth"],
    lifetimeMs,
  } as const;
  const masters = ["system:masters"];
  // Kubernetes binds its default roles to these names. The programs also serve metrics with the
  // certificate. It is valid for no host: with its key, a program could otherwise pose as the API
  // server on 127.0.0.1.
  const component = (name: string): LeafRequirements => ({
    ...client,
    usages: ["clientAuth", "serverAuth"],
    ca: root.ca,
    subject: { commonName: `system:${name}` },
  });
  return {
    apiServer: {
      ca: root.ca,
      subject: { commonName: "kube-apiserver", organization: ["kube-master"] },
      sans: sans(apiServerNames(root)),
      usages: ["serverAuth"],
      lifetimeMs,
    },
    apiServerKubeletClient: {
      ...client,
      ca: root.ca,
      subject: { commonName: "apiserver-kubelet-client", organization: masters },
    },
    frontProxy: {
      ...client,
      ca: root.aggregatorCA,
      subject: { commonName: "front-proxy-client" },
    },
    controllerManager: component("kube-controller-manager"),
    scheduler: component("kube-scheduler"),
    admin: { ...client, ca: root.ca, subject: { commonName: "admin", organization: masters } },
  };
}

/** The settings from which `apiServerNames` takes the names and addresses. */
export type ApiServerNames = Pick<
  RootKubernetesSpec,
  "endpoint" | "certSANs" | "apiServerIPs" | "dnsDomain"
>;

/** Returns the names and addresses that all API servers of the cluster have. */
export function apiServerNames(
  { endpoint, certSANs, apiServerIPs, dnsDomain }: ApiServerNames,
): string[] {
  const service = ["kubernetes", "default", "svc", dnsDomain];
  return [
    new URL(endpoint).hostname,
    ...certSANs,
    ...apiServerIPs,
    // Local components connect over loopback, so they do not depend on a load balancer.
    "127.0.0.1",
    "localhost",
    ...service.map((_, index) => service.slice(0, index + 1).join(".")),
  ];
}

/**
 * Returns the secrets of a control plane. Keeps valid certificates in `present` and replaces
 * others.
 */
export async function kubernetesSecrets(
  root: RootKubernetesSpec,
  present: KubernetesSecretsSpec | undefined,
  now: Date,
  random: () => number = Math.random,
): Promise<{ readonly spec: KubernetesSecretsSpec; readonly renewAtMs: number }> {
  // The same for all certificates, so that one restart is enough for them.
  const lifetimeMs = KUBERNETES_CERT_LIFETIME_MS - random() * LIFETIME_SPREAD_MS;
  const requirements = kubernetesRequirements(root, lifetimeMs);
  const admin = await ensureLeaf(present && administrator(present), requirements.admin, now);
  const leaves = [admin];
  const ensure = async (name: Exclude<keyof KubernetesRequirements, "admin">): Promise<PemPair> => {
    const current = await ensureLeaf(present?.[name], requirements[name], now);
    leaves.push(current);
    return current.leaf;
  };
  const { name: cluster, endpoint: server, acceptedCAs } = root;
  return {
    spec: {
      apiServer: await ensure("apiServer"),
      apiServerKubeletClient: await ensure("apiServerKubeletClient"),
      frontProxy: await ensure("frontProxy"),
      controllerManager: await ensure("controllerManager"),
      scheduler: await ensure("scheduler"),
      adminKubeconfig: encodeKubeconfig({ cluster, server, ca: acceptedCAs, client: admin.leaf }),
    },
    renewAtMs: Math.min(...leaves.map(({ renewAtMs }) => renewAtMs)),
  };
}

/** Updates the KubernetesSecrets resource when the node has its names and the time. */
export class KubernetesController implements Controller {
  readonly name = "secrets.KubernetesController";
  readonly inputs = [weak(RootSecrets, ROOT_K8S), ...READINESS_INPUTS, ...NAME_INPUTS];
  readonly outputs = [exclusive(KubernetesSecrets)];

  constructor(readonly deps: { hostNames: () => HostNames; clock: Pick<Clock, "now"> }) {}

  async run(rt: ControllerRuntime): Promise<void> {
    for await (const pass of rt.passes()) {
      const root = await pass.find(RootSecrets, ROOT_K8S) as RootKubernetesSpec | undefined;
      if (!root) continue;
      // Keep the certificates while networkd restarts, because the control plane uses them.
      pass.keepOutputs();
      if (!await canIssue(pass)) continue;
      const present = await pass.find(KubernetesSecrets, K8S_CERTS);
      const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
      const domain = (await pass.find(HostnameStatus, HOSTNAME))?.domainname;
      const own = advertisedApiNames(config, this.deps.hostNames(), domain);
      const nowMs = this.deps.clock.now();
      const { spec, renewAtMs } = await kubernetesSecrets(
        { ...root, certSANs: [...root.certSANs, ...own] },
        present,
        new Date(nowMs),
      );
      await pass.put(KubernetesSecrets, K8S_CERTS, spec);
      // Check regularly, because the clock jumps when a suspended machine resumes.
      pass.pollAfter(CLOCK_PERIOD_MS);
      pass.requeueAfter(renewAtMs - nowMs);
    }
  }
}

export interface Kubeconfig {
  readonly cluster: string;
  readonly server: string;
  /** PEM of the CAs that the server's certificate is checked with. */
  readonly ca: string;
  readonly client: PemPair;
  /** Name of the user. Default: `admin`. */
  readonly user?: string;
}

/** Formats a kubeconfig with one context, `<user>@<cluster>`. */
export function encodeKubeconfig(
  { cluster, server, ca, client, user: name = "admin" }: Kubeconfig,
): string {
  const user = `${name}@${cluster}`;
  return stringify({
    apiVersion: "v1",
    kind: "Config",
    clusters: [{
      name: cluster,
      cluster: { server, "certificate-authority-data": base64(ca) },
    }],
    users: [{
      name: user,
      user: {
        "client-certificate-data": base64(client.crt),
        "client-key-data": base64(client.key),
      },
    }],
    contexts: [{ name: user, context: { cluster, namespace: "default", user } }],
    "current-context": user,
  }, { lineWidth: 0 });
}
