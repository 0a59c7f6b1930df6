/** The certificates of the kubelet: one to log in to the API server, and one for its own API. */
import { dirname, join } from "node:path/posix";
import { writeFileDurable } from "$ffi/sync.ts";
import { Backoff, type Clock, pollPause } from "$lib/clock/mod.ts";
import { isControlPlane, type MachineConfig } from "$lib/config/mod.ts";
import type { SecureTarget } from "$lib/http/mod.ts";
import { type KubeClient, KubeError, TYPES } from "$lib/kube/mod.ts";
import {
  type CertificateInfo,
  createCsr,
  createKey,
  hoursMs,
  inspectCertificate,
  issueLeaf,
  isUsable,
  keyMatches,
  NO_SANS,
  OutsideValidityError,
  type PemPair,
  type Sans,
  sans,
  selfSignedServer,
  signerOf,
  splitCertificates,
  tlsKey,
  type Usage,
  usePeriod,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { clusterNetwork } from "../../config/cluster_network.ts";
import { SIGNER, type SigningRequest } from "../approval/rules.ts";

/** The kubelet itself renews the certificate long before this ends. */
const LIFETIME_MS = hoursMs(24 * 365);

/**
 * Prepares the certificate with which the kubelet logs in to the API server.
 *
 * A control plane has the key of the cluster's CA. It issues a certificate unless the present one
 * is valid, so its kubelet need not wait until kube-controller-manager runs. On workers, the
 * kubelet requests the certificate with the bootstrap token.
 *
 * @param path the file with certificate and key: a link, since the kubelet replaces it by another
 * link
 */
export async function issueKubeletCertificate(
  path: string,
  { config, nodename, now }: {
    readonly config: MachineConfig;
    readonly nodename: string;
    readonly now: Date;
  },
): Promise<void> {
  const { ca } = config.cluster;
  const commonName = `system:node:${nodename}`;
  if (!isControlPlane(config) || !ca?.crt || !ca.key) {
    return await linkCertificateOfName(path, { ca: ca?.crt ?? "", commonName, now });
  }
  if (await isValid(path, { ca: ca.crt, commonName, now })) return;
  const pair = await issueFor(nodename, { ca, sans: NO_SANS, usage: "clientAuth", now });
  // Without a certificate, the kubelet requests one.
  if (pair) await linkCertificate(path, pair.crt + tlsKey(pair.key), now);
}

/**
 * Removes the link to a certificate for a previous name of the node, which the kubelet would keep
 * using, and to an expired one, with which the node would seem to have joined. If the node gets a
 * name back, its certificate for that name is linked again: the cluster would not approve another.
 */
async function linkCertificateOfName(path: string, wanted: Wanted): Promise<void> {
  const present = await readCertificate(path);
  if (present?.subject.commonName === wanted.commonName && present.notAfter > wanted.now) return;
  const former = wanted.ca === "" ? undefined : await formerCertificate(path, wanted);
  if (former) await link(path, former);
  else if (present !== undefined) await Deno.remove(path);
}

/**
 * Issues a certificate of a node. Returns undefined if the clock is outside the validity of the CA.
 */
async function issueFor(
  nodename: string,
  { ca, sans, usage, now }: {
    readonly ca: PemPair;
    readonly sans: Sans;
    readonly usage: Usage;
    readonly now: Date;
  },
): Promise<PemPair | undefined> {
  try {
    return await issueLeaf({
      ca,
      kind: "ecdsa-p256",
      sans,
      usages: [usage],
      now,
      lifetimeMs: LIFETIME_MS,
      subject: { organization: ["system:nodes"], commonName: `system:node:${nodename}` },
    });
  } catch (error) {
    if (error instanceof OutsideValidityError) return undefined;
    throw error;
  }
}

const SELF_SIGNED_LIFETIME_MS = hoursMs(24 * 3650);

/**
 * Creates the certificate of the kubelet's API in `directory` unless there is a valid one for these
 * addresses. On a control plane, the cluster's CA signs it. On a worker, it is self-signed and
 * temporary: its common name is not the one that the kubelet needs, so the kubelet requests a
 * certificate from the cluster and saves it as `kubelet-server-current.pem`. Removes that file if
 * the cluster has a new CA.
 *
 * @returns whether the kubelet has to restart, because it uses another certificate
 */
export async function ensureServingCertificate(
  directory: string,
  { config, nodename, addresses, now }: {
    readonly config: MachineConfig;
    readonly nodename: string;
    readonly addresses: readonly string[];
    readonly now: Date;
  },
): Promise<boolean> {
  const { ca } = config.cluster;
  const requested = join(directory, "kubelet-server-current.pem");
  const isRemoved = ca?.crt !== undefined && !await hasPairFrom(ca.crt, requested) &&
    await Deno.remove(requested).then(() => true, () => false);
  const signer = isControlPlane(config) && ca?.crt && ca.key ? ca : undefined;
  const names = sans([nodename, ...addresses]);
  const crt = join(directory, "kubelet-server.crt");
  const key = join(directory, "kubelet-server.key");
  const needed = signer ? sans([nodename, ...addressesForApiServer(config, addresses)]) : names;
  const present = await servingCertificate({ crt, key, names: needed, now });
  if (present && (!signer || await isSignedByCurrentCa(present, signer.crt))) return isRemoved;
  const issued = signer &&
    await issueFor(nodename, { ca: signer, sans: names, usage: "serverAuth", now });
  // The present one is self-signed. It stays until the clock is right.
  if (present && !issued) return isRemoved;
  const pair = issued ?? await selfSignedServer({
    subject: { commonName: nodename },
    sans: names,
    now,
    lifetimeMs: SELF_SIGNED_LIFETIME_MS,
  });
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  await writeFileDurable(key, tlsKey(pair.key));
  await writeFileDurable(crt, pair.crt);
  return signer !== undefined || isRemoved;
}

/**
 * Returns the addresses that the API server can use for the kubelet of a control plane: those of
 * the family of the first service network. Any machine in the network can add IPv6 addresses with
 * router advertisements, and each one would restart the kubelet.
 */
function addressesForApiServer(
  config: MachineConfig,
  addresses: readonly string[],
): readonly string[] {
  const [services = ""] = clusterNetwork(config).serviceSubnets;
  const own = addresses.filter((address) => address.includes(":") === services.includes(":"));
  return own.length > 0 ? own : addresses;
}

/** How often to check the certificate of the kubelet's API. */
const SERVING_PERIOD_MS = 60_000;

/**
 * Calls `ensure` regularly until it reports a new certificate. Returns false when `signal` is
 * aborted. Continues after errors: the disk may be full for a while, and the certificate would
 * expire months later.
 */
export async function untilServingCertificateIsNew(
  ensure: () => Promise<boolean>,
  { clock, log }: Pick<RenewalDeps, "log"> & { readonly clock: Pick<Clock, "sleep"> },
  signal: AbortSignal,
): Promise<boolean> {
  const logFault = logChanges(log);
  while (true) {
    await pollPause(clock, SERVING_PERIOD_MS, signal);
    if (signal.aborted) return false;
    try {
      if (await ensure()) return true;
      logFault("");
    } catch (error) {
      logFault(`Cannot renew the kubelet's serving certificate: ${messageOf(error)}`);
    }
  }
}

/** Returns the certificate in the file `crt`, if it is valid for all names and has its key. */
async function servingCertificate(
  { crt, key, names, now }: {
    readonly crt: string;
    readonly key: string;
    readonly names: Sans;
    readonly now: Date;
  },
): Promise<string | undefined> {
  try {
    const present = await Deno.readTextFile(crt);
    const certificate = inspectCertificate(present);
    const isGood = names.dns.every((name) => certificate.sans.dns.includes(name)) &&
      names.ips.every((ip) => certificate.sans.ips.includes(ip)) &&
      isUsable(now.getTime(), usePeriod(certificate, now)) &&
      keyMatches(present, await Deno.readTextFile(key));
    return isGood ? present : undefined;
  } catch {
    // One of the files is missing or damaged.
    return undefined;
  }
}

/** Returns whether the file at `path` has a certificate of this CA and its key. */
async function hasPairFrom(ca: string, path: string): Promise<boolean> {
  try {
    const pem = await Deno.readTextFile(path);
    return keyMatches(pem, pem) && await isSignedByCurrentCa(pem, ca);
  } catch {
    return false;
  }
}

export interface RenewalDeps {
  /**
   * Returns the API server's URL with the kubelet's credentials. Undefined while the kubelet has no
   * certificate.
   */
  readonly target: () => Promise<SecureTarget | undefined>;
  readonly open: (target: SecureTarget) => Pick<KubeClient, "create" | "find"> & Disposable;
  readonly clock: Pick<Clock, "now" | "sleep">;
  readonly log: (line: string) => void;
}

/** Delay after the first attempt; it doubles with each one. */
const RETRY_MS = 5_000;
const MAX_RETRY_MS = 300_000;
/** How long the API server must reject a certificate before it is removed. */
export const REFUSED_MS = 5 * 60_000;
/** How often, and how many times, to check whether the cluster has issued the certificate. */
const CHECK_PERIOD_MS = 1_000;
const MAX_CHECKS = 30;

/**
 * Replaces the certificate of a worker's kubelet when the cluster has a new CA. The kubelet itself
 * renews it only towards the end of its lifetime, when the cluster no longer accepts it.
 *
 * If the machine was off while the CA was replaced, the API server rejects its certificate. It is
 * then removed, and the kubelet asks with the bootstrap token, which needs the consent of a user.
 *
 * @returns whether to restart the kubelet, which reads its certificate only at the start
 */
export async function renewKubeletCertificate(
  path: string,
  ca: string,
  { target, open, clock, log }: RenewalDeps,
  signal: AbortSignal,
): Promise<boolean> {
  const logFault = logChanges(log);
  let untilRemovalMs = REFUSED_MS;
  // All workers get the new CA at about the same time. The delays vary, so that they do not all
  // retry at the same time.
  const backoff = new Backoff({ initialMs: RETRY_MS, maximumMs: MAX_RETRY_MS });
  while (!signal.aborted) {
    let retryMs = backoff.next();
    try {
      const server = await target();
      if (server?.client) {
        const { crt } = server.client;
        if (await isSignedByCurrentCa(crt, ca)) return false;
        using api = open(server);
        const pem = await requestCertificate(api, crt, { ca, clock, signal });
        await linkCertificate(path, pem, new Date(clock.now()));
        return true;
      }
    } catch (error) {
      if (signal.aborted) break;
      if (!(error instanceof KubeError && error.status === 401)) {
        untilRemovalMs = REFUSED_MS;
      } else if (untilRemovalMs > 0) {
        retryMs = Math.min(retryMs, untilRemovalMs);
        untilRemovalMs -= retryMs;
      } else {
        await Deno.remove(path);
        return true;
      }
      logFault(`Cannot renew the kubelet's certificate, trying again: ${messageOf(error)}`);
    }
    await clock.sleep(retryMs, signal);
  }
  return false;
}

/** Returns whether the current CA, the first one in `ca`, has signed the certificate. */
async function isSignedByCurrentCa(crt: string, ca: string): Promise<boolean> {
  return await signerOf(crt, splitCertificates(ca)[0] ?? "") !== undefined;
}

/**
 * Requests a certificate with the subject of the present one. Kubernetes approves that by itself.
 */
async function requestCertificate(
  api: Pick<KubeClient, "create" | "find">,
  present: string,
  { ca, clock, signal }: {
    readonly ca: string;
    readonly clock: RenewalDeps["clock"];
    readonly signal: AbortSignal;
  },
): Promise<string> {
  const key = await createKey("ecdsa-p256");
  const csr = await createCsr({ key, subject: inspectCertificate(present).subject });
  const { metadata: { name } } = await api.create<SigningRequest>(TYPES.signingRequests, {}, {
    apiVersion: "certificates.k8s.io/v1",
    kind: "CertificateSigningRequest",
    metadata: { generateName: "csr-" },
    spec: { signerName: SIGNER, usages: ["digital signature", "client auth"], request: btoa(csr) },
  }, { signal });
  for (let checks = 0; checks < MAX_CHECKS; checks++) {
    await clock.sleep(CHECK_PERIOD_MS, signal);
    // Only the signer writes the certificate, which can be a long chain.
    const call = { signal, isWhole: true };
    const request = await api.find<SigningRequest>(TYPES.signingRequests, { name }, call);
    const { certificate } = request?.status ?? {};
    if (!certificate) continue;
    const crt = atob(certificate);
    if (await isSignedByCurrentCa(crt, ca)) return crt + tlsKey(key);
    throw new Error(`certificate request ${name} was signed by the previous CA`);
  }
  throw new Error(`certificate request ${name} was not signed within ${MAX_CHECKS} s`);
}

interface Wanted {
  readonly ca: string;
  readonly commonName: string;
  readonly now: Date;
}

/**
 * Returns the newest file next to `path` with a valid certificate for this name from the current
 * CA.
 */
async function formerCertificate(path: string, wanted: Wanted): Promise<string | undefined> {
  for (const file of await certificateFiles(dirname(path))) {
    if (!await isValid(file, wanted)) continue;
    if (await isSignedByCurrentCa(await Deno.readTextFile(file), wanted.ca)) return file;
  }
  return undefined;
}

/** Returns the paths of the kubelet's client certificates in `directory`, the newest first. */
export async function certificateFiles(directory: string): Promise<string[]> {
  const names = await Array.fromAsync(Deno.readDir(directory), ({ name }) => name).catch(() => []);
  return names.filter((name) => /^kubelet-client-\d.*\.pem$/.test(name)).toSorted().reverse()
    .map((name) => join(directory, name));
}

/** Returns whether the certificate at `path` is valid now, for this name and under this CA. */
async function isValid(path: string, { ca, commonName, now }: Wanted): Promise<boolean> {
  try {
    const crt = await Deno.readTextFile(path);
    await verifyCertificate({ crt, ca, now, usage: "clientAuth" });
    return inspectCertificate(crt).subject.commonName === commonName;
  } catch {
    return false;
  }
}

/** Returns the certificate at `path`, if there is a readable one. */
async function readCertificate(path: string): Promise<CertificateInfo | undefined> {
  try {
    return inspectCertificate(await Deno.readTextFile(path));
  } catch {
    return undefined;
  }
}

/** Writes the certificate to a new file and links to it. */
export async function linkCertificate(path: string, pem: string, now: Date): Promise<void> {
  const directory = dirname(path);
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  const time = now.toISOString().slice(0, 19).replace(/[T:]/g, "-");
  const file = join(directory, `kubelet-client-${time}.pem`);
  await writeFileDurable(file, pem);
  await link(path, file);
}

/** Replaces the link at `path` atomically. */
async function link(path: string, file: string): Promise<void> {
  const draft = join(dirname(path), `.kubelet-client-${crypto.randomUUID()}`);
  await Deno.symlink(file, draft);
  await Deno.rename(draft, path);
}
