/** Replaces the CAs of a running cluster, in steps derived from the configurations of its nodes. */
import {
  applyPatch,
  decodeSecrets,
  encodeSecrets,
  isControlPlane,
  type MachineConfig,
  parseConfig,
  type PatchOperation,
  type SecretsBundle,
  secretsOf,
} from "$lib/config/mod.ts";
import {
  CA_HOURS,
  createCa,
  hoursMs,
  inspectCertificate,
  issueIntermediate,
  keyMatches,
  type PemPair,
  renewCa,
  splitCertificates,
} from "$lib/pki/mod.ts";
import type { CaStatusSpec } from "$lib/resources/mod.ts";
import type { NodeConfig } from "./machine_configs.ts";
import { waitUntil } from "./upgrade_wait.ts";

/** A CA by its section in the configuration: that of the machine API, or that of Kubernetes. */
export type Section = "machine" | "cluster";

/**
 * Returns the secrets of a cluster with new CAs for these sections. With `cluster`, the CAs of etcd and of the aggregator
 * get new certificates, which expire later. Their keys stay, so all members of etcd accept each other at any time.
 */
export async function withNewCas(
  secrets: SecretsBundle,
  sections: readonly Section[],
  now: Date,
): Promise<SecretsBundle> {
  return {
    ...secrets,
    ...(sections.includes("machine")
      ? { ca: await createCa({ kind: "ed25519", subject: { organization: ["talos"] }, now }) }
      : {}),
    ...(sections.includes("cluster")
      ? {
        kubernetesCa: await successorOf(secrets.kubernetesCa, now),
        etcdCa: await renewed(secrets.etcdCa, now),
        ...(secrets.aggregatorCa ? { aggregatorCa: await renewed(secrets.aggregatorCa, now) } : {}),
      }
      : {}),
  };
}

/** The line of a secrets file that lists the sections for which a rotation has created CAs. */
const CREATED = /^# new CAs of rotate-ca: (.*)$/m;

/**
 * Returns the text of the secrets file for a rotation of `sections`. Keeps the CAs that a previous rotation has created
 * in `file`, and creates the others.
 *
 * @param file the present text, or undefined if there is no file
 * @param present the secrets that the nodes use
 */
export async function secretsFile(
  file: string | undefined,
  present: SecretsBundle,
  sections: readonly Section[],
  now: Date,
): Promise<string> {
  const list = file === undefined ? "" : CREATED.exec(file)?.[1];
  // Without the marker line, the user wrote the file, and it already has all CAs.
  if (file !== undefined && list === undefined) return file;
  const created = (["machine", "cluster"] as const).filter((one) =>
    list?.split(", ").includes(one)
  );
  const missing = sections.filter((section) => !created.includes(section));
  if (file !== undefined && missing.length === 0) return file;
  const known = file === undefined ? present : decodeSecrets(file);
  const { ca, kubernetesCa, etcdCa, aggregatorCa } = known;
  const secrets = {
    ...await withNewCas(present, missing, now),
    ...(created.includes("machine") ? { ca } : {}),
    ...(created.includes("cluster")
      ? { kubernetesCa, etcdCa, ...(aggregatorCa ? { aggregatorCa } : {}) }
      : {}),
  };
  return `# new CAs of rotate-ca: ${[...created, ...missing].join(", ")}\n${
    encodeSecrets(secrets)
  }`;
}

/**
 * Returns the section whose CA in `secrets` is older than that of the control planes, and not accepted by them. Such a
 * CA was replaced, perhaps because its key was stolen.
 */
export function replacedSection(
  secrets: SecretsBundle,
  controlPlanes: readonly Pick<NodeConfig, "node" | "text">[],
  sections: readonly Section[],
): Section | undefined {
  const configs = controlPlanes.map(({ node, text }) => ({ node, config: configOf(node, text) }));
  return sections.find((section) => {
    const { crt } = section === "machine" ? secrets.ca : secrets.kubernetesCa;
    const cas = configs.map(({ node, config }) => casOf(node, config, section));
    const used = cas.flatMap(({ issuing, accepted }) => [...issuing ? [issuing] : [], ...accepted]);
    return !used.some((one) => haveSameKey(one, crt)) &&
      used.some((one) => inspectCertificate(one).notBefore > inspectCertificate(crt).notBefore);
  });
}

/** Prepends a renewed certificate. The current one stays: control planes recognise their etcd data by it. */
async function renewed(ca: PemPair, now: Date): Promise<PemPair> {
  return { ...ca, crt: await renewCa(ca, now) + firstCertificate(ca.crt) };
}

/** Returns the change that gives a control plane the certificates of the CAs of etcd and of the aggregator. */
export function renewalPatch({ etcdCa, aggregatorCa }: SecretsBundle): PatchOperation[] {
  const renew = (path: string, { crt }: PemPair): PatchOperation => ({
    op: "add",
    path: `/cluster/${path}/crt`,
    value: btoa(crt),
  });
  return [renew("etcd/ca", etcdCa), ...(aggregatorCa ? [renew("aggregatorCA", aggregatorCa)] : [])];
}

/**
 * Creates a CA for Kubernetes. Its certificate is followed by a cross-signed one from the previous CA,
 * so that running pods, which trust only the previous CA, still accept the API server.
 */
async function successorOf(former: PemPair, now: Date): Promise<PemPair> {
  const subject = { organization: ["kubernetes"] };
  const { crt, key } = await createCa({ kind: "ecdsa-p256", subject, now });
  const lifetimeMs = hoursMs(CA_HOURS);
  return { crt: crt + await issueIntermediate({ ca: former, key, subject, now, lifetimeMs }), key };
}

/** The CAs of one section in the configuration of a node. */
export interface NodeCas {
  readonly node: string;
  readonly isControlPlane: boolean;
  /** The certificate of the CA that signs. Workers of 0.9 have none for the machine API. */
  readonly issuing: string | undefined;
  readonly accepted: readonly string[];
}

/** Reads the CAs of a section. */
export function casOf(node: string, config: MachineConfig, section: Section): NodeCas {
  const { ca, acceptedCAs = [] } = config[section];
  return {
    node,
    isControlPlane: isControlPlane(config),
    issuing: ca?.crt || undefined,
    accepted: acceptedCAs.map(({ crt }) => crt),
  };
}

/** The next step, and the nodes that need it. */
export interface Step {
  readonly kind: "accept" | "issue" | "remove";
  readonly nodes: readonly NodeCas[];
}

/**
 * Returns the next step towards the CA `to`, or undefined when the nodes accept no other. It depends only
 * on their configurations, so an interrupted rotation continues where it stopped.
 *
 * All nodes accept the new CA before one uses it. Control planes use it first, since they sign the
 * certificates of workers.
 */
export function nextStep(nodes: readonly NodeCas[], to: string): Step | undefined {
  const isNew = (crt: string | undefined) => crt !== undefined && haveSameKey(crt, to);
  const ordered = nodes.toSorted((a, b) => Number(b.isControlPlane) - Number(a.isControlPlane));
  const steps: Step[] = [
    {
      kind: "accept",
      nodes: ordered.filter(({ issuing, accepted }) => !isNew(issuing) && !accepted.some(isNew)),
    },
    { kind: "issue", nodes: ordered.filter(({ issuing }) => !isNew(issuing)) },
    { kind: "remove", nodes: ordered.filter(({ accepted }) => accepted.length > 0).toReversed() },
  ];
  return steps.find(({ nodes }) => nodes.length > 0);
}

/** Returns the change of a node's configuration for a step. */
export function patchFor(
  kind: Step["kind"],
  node: NodeCas,
  { section, to, former }: {
    readonly section: Section;
    readonly to: PemPair;
    /** The CA that control planes still sign with, if they do. */
    readonly former: string | undefined;
  },
): PatchOperation[] {
  const path = `/${section}/acceptedCAs`;
  const accept = (cas: readonly string[]): PatchOperation => ({
    op: "add",
    path,
    value: cas.map((crt) => ({ crt: btoa(crt) })),
  });
  const sign = (crt: string, key = ""): PatchOperation => ({
    op: "add",
    path: `/${section}/ca`,
    value: { crt: btoa(crt), key: btoa(key) },
  });
  if (kind === "remove") return [{ op: "remove", path }];
  if (kind === "accept") {
    const next = accept([...node.accepted, firstCertificate(to.crt)]);
    if (node.issuing !== undefined) return [next];
    // A worker of 0.9 gets the CA that the control planes have.
    return former === undefined ? [sign(to.crt)] : [sign(former), next];
  }
  const others = [...node.accepted, ...(node.issuing ? [firstCertificate(node.issuing)] : [])];
  return [
    sign(to.crt, node.isControlPlane ? to.key : ""),
    accept(others.filter((crt) => !haveSameKey(crt, to.crt))),
  ];
}

function areSame(a: NodeCas, b: NodeCas): boolean {
  return JSON.stringify(a) === JSON.stringify(b);
}

/** Returns whether two PEM texts begin with certificates for the same key. */
function haveSameKey(a: string, b: string): boolean {
  return fingerprintOf(a) === fingerprintOf(b);
}

function fingerprintOf(crt: string): string {
  return inspectCertificate(crt).fingerprint;
}

function firstCertificate(crt: string): string {
  return `${crt.split("-----END CERTIFICATE-----", 1)[0]}-----END CERTIFICATE-----\n`;
}

/** Dependencies of a rotation. */
export interface RotationDeps {
  /** Reads the configurations of all nodes. */
  readonly configs: () => Promise<readonly Pick<NodeConfig, "node" | "text">[]>;
  /** Reads the configuration of a node again, and applies the result of `change` immediately. */
  readonly change: (node: string, change: (text: string) => string) => Promise<void>;
  /** The control planes according to Kubernetes. Only they get the keys of the new CAs. */
  readonly controlPlanes: readonly string[];
  /** The CAs of the machine API that the user trusts, PEM. Control planes must have the key of one. */
  readonly trusted: string;
  readonly status: (node: string, section: Section) => Promise<CaStatusSpec>;
  /**
   * Saves credentials of the new CA in the talosconfig. With `both`, it also trusts the previous CA, because
   * some nodes still have a certificate of that one.
   */
  readonly saveCredentials: (trusted: "both" | "new") => Promise<void>;
  readonly say: (line: string) => void;
}

/** Options for a rotation. */
export interface RotationOptions {
  readonly section: Section;
  readonly to: PemPair;
  /** Further changes of each control plane, made when it gets the key of the new CA. */
  readonly more?: readonly PatchOperation[];
  readonly dryRun: boolean;
  /** Timeout for one change on one node. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  readonly pollMs?: number;
}

const STEP_LABELS: Readonly<Record<Step["kind"], string>> = {
  accept: "accept the new CA",
  issue: "replace the certificates",
  remove: "remove the previous CA",
};

/**
 * Replaces a CA. Changes one node after the other, and waits until each uses its configured CAs. Returns
 * whether there was anything to do.
 * @throws {Error} when a node does not use the CAs in its configuration within the timeout
 */
export async function rotateCa(deps: RotationDeps, options: RotationOptions): Promise<boolean> {
  const { section, to, dryRun, more = [] } = options;
  const planned = new Map<string, string>();
  let saved: "both" | "new" | undefined;
  for (let isFirst = true;; isFirst = false) {
    const configs = (await deps.configs()).map((config) => ({
      ...config,
      text: planned.get(config.node) ?? config.text,
    }));
    const parsed = configs.map(({ node, text }) => ({ node, config: configOf(node, text) }));
    const nodes = parsed.map(({ node, config }) => casOf(node, config, section));
    const impostor = nodes.find(({ node, isControlPlane }) =>
      isControlPlane && !deps.controlPlanes.includes(node)
    );
    if (impostor) {
      throw new Error(
        `Cannot replace the CA: ${impostor.node} has the configuration of a control plane, but ` +
          "Kubernetes lists it as a worker",
      );
    }
    requireKeys(deps.trusted, parsed.filter(({ config }) => isControlPlane(config)));
    const step = nextStep(nodes, to.crt);
    if (!dryRun) {
      for (const node of nodes) await waitUntilCasUsed(deps, node, options);
      // The user needs the credentials as soon as the first node has a certificate of the new CA.
      const trusted = step?.kind === "issue" ? "both" : "new";
      if (step?.kind !== "accept" && saved !== trusted) {
        await deps.saveCredentials(trusted);
        saved = trusted;
      }
    }
    if (!step) {
      deps.say(isFirst ? " < nothing to do: no node accepts another CA" : " < done");
      return !isFirst;
    }
    const former = nodes.find(({ isControlPlane, issuing }) =>
      isControlPlane && issuing !== undefined && !haveSameKey(issuing, to.crt)
    )?.issuing;
    for (const node of step.nodes) {
      const config = configs.find((one) => one.node === node.node)!;
      const patch = patchFor(step.kind, node, { section, to, former });
      if (step.kind === "issue" && node.isControlPlane) patch.push(...more);
      const text = applyPatch(config.text, patch);
      deps.say(` > "${node.node}": ${dryRun ? "would " : ""}${STEP_LABELS[step.kind]}`);
      if (dryRun) {
        planned.set(node.node, text);
        continue;
      }
      const next = casOf(node.node, configOf(node.node, text), section);
      // Other settings can have changed since all configurations were read, which takes minutes in large clusters.
      await deps.change(node.node, (now) => {
        const found = casOf(node.node, configOf(node.node, now), section);
        // A call that failed without a response may have changed the node.
        if (areSame(found, next)) return now;
        if (areSame(found, node)) return applyPatch(now, patch);
        throw new Error(
          `Cannot replace the CA: another client has changed the CAs of ${node.node}. ` +
            "If that is another rotation, wait until it ends; then run the command again",
        );
      });
      await waitUntilCasUsed(deps, next, options);
    }
  }
}

/**
 * Returns the secrets in the configuration of the first of these control planes.
 * @throws {Error} when one does not have the key of one of the `trusted` CAs (PEM) of the machine API
 */
export function secretsIn(
  controlPlanes: readonly Pick<NodeConfig, "node" | "text">[],
  trusted: string,
): SecretsBundle {
  const parsed = controlPlanes.map(({ node, text }) => ({ node, config: configOf(node, text) }));
  requireKeys(trusted, parsed);
  return secretsOf(parsed[0]!.config);
}

/**
 * Checks that control planes have the private key of one of the `trusted` CAs (PEM) of the machine API.
 * Workers do not have it, so a compromised worker cannot claim to be a control plane. During a rotation,
 * control planes have one of two CAs, but a new talosconfig contains only one. So the CAs that a control
 * plane with a trusted key accepts are trusted, too.
 */
function requireKeys(
  trusted: string,
  controlPlanes: readonly { readonly node: string; readonly config: MachineConfig }[],
): void {
  const hasKeyOf = (cas: readonly string[], { machine: { ca } }: MachineConfig) =>
    ca?.crt && ca.key && cas.some((crt) => haveSameKey(crt, ca.crt)) && keyMatches(ca.crt, ca.key);
  const known = splitCertificates(trusted);
  const accepted = controlPlanes.filter(({ config }) => hasKeyOf(known, config))
    .flatMap(({ config }) => config.machine.acceptedCAs ?? []).map(({ crt }) => crt);
  const impostor = controlPlanes.find(({ config }) => !hasKeyOf([...known, ...accepted], config));
  if (!impostor) return;
  throw new Error(
    `Cannot replace the CA: ${impostor.node} claims to be a control plane, but does not have the ` +
      "key of the CA in your talosconfig",
  );
}

function configOf(node: string, text: string): MachineConfig {
  const { config } = parseConfig(text);
  if (!config) throw new Error(`Cannot read the machine configuration of ${node}: it is invalid`);
  return config;
}

/** Waits until all programs of a node use the CAs in its configuration. */
async function waitUntilCasUsed(
  { status, say }: RotationDeps,
  { node, issuing, accepted }: NodeCas,
  options: RotationOptions,
): Promise<void> {
  const wanted = issuing && [...new Set([issuing, ...accepted].map(fingerprintOf))].join();
  await waitUntil(`the new certificates of ${node}`, async () => {
    const found = await status(node, options.section);
    if (wanted && found.accepted.join() !== wanted) return "waiting for the configuration";
    return found.waitingFor === "" ? undefined : `waiting for ${found.waitingFor}`;
  }, { ...options, say: (line) => say(` > "${node}": ${line}`) });
}
