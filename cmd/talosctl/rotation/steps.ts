/** Decides the next step of a rotation, from the configurations of the nodes. */
import {
  isControlPlane,
  KEY_FIELDS,
  type KeyName,
  type MachineConfig,
  type PatchOperation,
  type SecretsBundle,
} from "$lib/config/mod.ts";
import {
  decodePem,
  encodePem,
  inspectCertificate,
  keyFingerprints,
  type PemPair,
  publicKeyPem,
  publicParts,
} from "$lib/pki/mod.ts";

/** A CA that a rotation introduces. For service accounts, `to.crt` is a public key. */
export interface NewKey {
  readonly section: KeyName;
  readonly to: PemPair;
}

/** Returns a key of a bundle. @throws {Error} if the bundle is from Talos 0.8, which has fewer */
export function newKey(secrets: SecretsBundle, section: KeyName): NewKey {
  const key = secrets.serviceAccountKey;
  const to = {
    machine: secrets.ca,
    cluster: secrets.kubernetesCa,
    etcd: secrets.etcdCa,
    aggregator: secrets.aggregatorCa,
    serviceAccount: key === undefined ? undefined : { crt: publicKeyPem(key), key },
  }[section];
  if (to) return { section, to };
  throw new Error(`Cannot rotate ${KEY_FIELDS[section].path}: it is missing from the secrets file`);
}

/** Returns whether workers have a CA, too. The configuration has `acceptedCAs` for these. */
export function isShared(section: KeyName): section is "machine" | "cluster" {
  return section === "machine" || section === "cluster";
}

/** The fields that list the accepted keys of control planes after the one that signs. */
const BUNDLES = {
  etcd: "/cluster/etcd/ca",
  aggregator: "/cluster/aggregatorCA",
  serviceAccount: "/cluster/serviceAccount",
} as const;

/** The CAs of one section in the configuration of a node. */
export interface NodeCas {
  readonly node: string;
  readonly isControlPlane: boolean;
  /** The certificate of the CA that signs. Workers of 0.9 have none for the machine API. */
  readonly issuing: string | undefined;
  readonly accepted: readonly string[];
  /** For service accounts, the private key of `issuing`, which is in the same field. */
  readonly key?: string;
}

export function casOf(node: string, config: MachineConfig, section: KeyName): NodeCas {
  const [first = "", ...others] = KEY_FIELDS[section].texts(config);
  const base = { node, isControlPlane: isControlPlane(config) };
  if (isShared(section)) {
    return { ...base, issuing: first || undefined, accepted: others.map((crt = "") => crt) };
  }
  const [issuing, ...accepted] = publicParts(first);
  return { ...base, issuing, accepted, key: privateBlock(first) };
}

function privateBlock(pem: string): string {
  const block = decodePem(pem).find(({ label }) => label.endsWith("PRIVATE KEY"));
  return block ? encodePem(block.label, block.der) : "";
}

/** The steps of a rotation, in their order. */
export const STEP_KINDS = ["accept", "issue", "remove"] as const;

/** The next step, and the nodes that need it. */
export interface RotationStep {
  readonly kind: typeof STEP_KINDS[number];
  readonly nodes: readonly NodeCas[];
}

/**
 * Returns the next step towards the CA `to`, or undefined when the nodes accept no other. It
 * depends only on their configurations, so an interrupted rotation continues where it stopped.
 *
 * All nodes accept the new CA before one uses it. Control planes use it first, since they sign the
 * certificates of workers.
 */
export function nextStep(nodes: readonly NodeCas[], to: string): RotationStep | undefined {
  const isNew = (crt: string | undefined) => crt !== undefined && haveSameKey(crt, to);
  const ordered = nodes.toSorted((a, b) => Number(b.isControlPlane) - Number(a.isControlPlane));
  const steps: RotationStep[] = [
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
  kind: RotationStep["kind"],
  node: NodeCas,
  { section, to, former }: NewKey & {
    /** The CA that control planes still sign with, if they do. */
    readonly former: string | undefined;
  },
): PatchOperation[] {
  if (!isShared(section)) return [bundlePatch(kind, node, section, to)];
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
    const next = accept([...node.accepted, firstPart(to.crt)]);
    if (node.issuing !== undefined) return [next];
    // A worker of 0.9 gets the CA that the control planes have.
    return former === undefined ? [sign(to.crt)] : [sign(former), next];
  }
  const others = [...node.accepted, ...(node.issuing ? [firstPart(node.issuing)] : [])];
  return [
    sign(to.crt, node.isControlPlane ? to.key : ""),
    accept(others.filter((crt) => !haveSameKey(crt, to.crt))),
  ];
}

/** Returns the change of a field that has the signing key and the accepted ones in one text. */
function bundlePatch(
  kind: RotationStep["kind"],
  { issuing = "", accepted, key }: NodeCas,
  section: keyof typeof BUNDLES,
  to: PemPair,
): PatchOperation {
  const crt = firstPart(to.crt);
  const [signing = "", ...others] = {
    accept: [issuing, ...accepted, crt],
    issue: publicParts([crt, issuing, ...accepted].join("")),
    remove: [issuing],
  }[kind];
  const path = BUNDLES[section];
  if (section === "serviceAccount") {
    const text = (kind === "issue" ? privateBlock(to.key) : key) + others.join("");
    return { op: "add", path, value: { key: btoa(text) } };
  }
  const bundle = btoa(signing + others.join(""));
  return kind === "issue"
    ? { op: "add", path, value: { crt: bundle, key: btoa(to.key) } }
    : { op: "add", path: `${path}/crt`, value: bundle };
}

/**
 * Returns the section whose CA in `keys` is older than that of the control planes, and not accepted
 * by them. Such a CA was replaced, perhaps because its key was stolen.
 */
export function replacedSection(
  keys: readonly NewKey[],
  controlPlanes: readonly MachineConfig[],
): KeyName | undefined {
  // A key for service accounts has no date. It is replaced together with the CA of Kubernetes.
  return keys.filter(({ section }) => section !== "serviceAccount").find(({ section, to }) => {
    const cas = controlPlanes.map((config) => casOf("", config, section));
    const used = cas.flatMap(({ issuing, accepted }) => [...issuing ? [issuing] : [], ...accepted]);
    const { notBefore } = inspectCertificate(to.crt);
    return !used.some((one) => haveSameKey(one, to.crt)) &&
      used.some((one) => inspectCertificate(one).notBefore > notBefore);
  })?.section;
}

/** Returns whether two PEM texts begin with the same public key. */
export function haveSameKey(a: string, b: string): boolean {
  return fingerprintOf(a) === fingerprintOf(b);
}

/** Returns the fingerprint of the first certificate or key in a PEM text. */
export function fingerprintOf(pem: string): string {
  return keyFingerprints(pem)[0] ?? "";
}

function firstPart(pem: string): string {
  return publicParts(pem)[0] ?? "";
}
