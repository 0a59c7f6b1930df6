/** Replaces the CAs of a running cluster, in steps derived from the configurations of its nodes. */
import {
  existingClusterSecrets,
  isControlPlane,
  type KeyName,
  type MachineConfig,
  parseConfig,
  type PatchOperation,
  patchSettings,
  type SecretsBundle,
} from "$lib/config/mod.ts";
import { keyMatches, splitCertificates } from "$lib/pki/mod.ts";
import { type CaStatusSpec, ETCD_RESTART } from "$lib/resources/mod.ts";
import type { NodeConfig } from "../nodes/machine_configs.ts";
import {
  casOf,
  fingerprintOf,
  haveSameKey,
  isShared,
  type NewKey,
  nextStep,
  patchFor,
  type RotationStep,
  STEP_KINDS,
} from "./steps.ts";
import { waitUntil } from "../nodes/upgrade_wait.ts";

export interface RotationDeps {
  /** Reads the configurations of all nodes. */
  readonly configs: () => Promise<readonly Pick<NodeConfig, "node" | "text">[]>;
  /** Reads the configuration of a node again, and applies the result of `change` immediately. */
  readonly change: (node: string, change: (text: string) => string) => Promise<void>;
  /** The control planes that Kubernetes lists. Only they get the keys of the new CAs. */
  readonly controlPlanes: readonly string[];
  /**
   * The CAs of the machine API that the user trusts, PEM. Control planes must have the key of one.
   */
  readonly trusted: string;
  readonly status: (node: string, section: KeyName) => Promise<CaStatusSpec>;
  /** Restarts a member of etcd. @throws {Error} if the others could lose their quorum */
  readonly restartEtcd: (node: string) => Promise<void>;
  /** Replaces the tokens that pods have of these keys, by their fingerprints. */
  readonly renewPodTokens: (former: readonly string[]) => Promise<void>;
  /**
   * Saves credentials of the new CA in the talosconfig. With `both`, it also trusts the previous
   * CA, because some nodes still have a certificate of that one.
   */
  readonly saveCredentials: (trusted: "both" | "new") => Promise<void>;
  /** Runs the change of one node, with the checks of a rollout around it. */
  readonly step?: ((node: string, run: () => Promise<void>) => Promise<void>) | undefined;
  readonly say: (line: string) => void;
}

export interface RotationOptions {
  /** The keys to replace, all in the same three steps. */
  readonly keys: readonly NewKey[];
  readonly dryRun: boolean;
  /** Timeout for one change on one node. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
  readonly pollMs?: number;
}

const STEP_LABELS: Readonly<Record<RotationStep["kind"], { planned: string; running: string }>> = {
  accept: { planned: "would trust the new CA", running: "trusting the new CA" },
  issue: { planned: "would reissue the certificates", running: "reissuing the certificates" },
  remove: { planned: "would remove the previous CA", running: "removing the previous CA" },
};

interface ParsedNode {
  readonly node: string;
  readonly text: string;
  readonly config: MachineConfig;
}

/**
 * Replaces CAs. Changes one node after the other, and waits until each uses its configured CAs.
 * Returns whether there was anything to do.
 * @throws {Error} when a node does not use the CAs in its configuration within the timeout
 */
export async function rotateCa(deps: RotationDeps, options: RotationOptions): Promise<boolean> {
  const { keys, dryRun } = options;
  const planned = new Map<string, string>();
  let saved: "both" | "new" | undefined;
  for (let isFirst = true;; isFirst = false) {
    const nodes = (await deps.configs()).map(({ node, text: present }) => {
      const text = planned.get(node) ?? present;
      return { node, text, config: configOf(node, text) };
    });
    const controlPlanes = nodes.filter(({ config }) => isControlPlane(config));
    const impostor = controlPlanes.find(({ node }) => !deps.controlPlanes.includes(node));
    if (impostor) {
      throw new Error(
        `Cannot rotate the CA: ${impostor.node} has a control plane configuration, ` +
          "but Kubernetes lists it as a worker",
      );
    }
    requireKeys(deps.trusted, controlPlanes);
    const step = nextChanges(nodes, keys);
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
      deps.say(isFirst ? "nothing to do: no node trusts any other CA" : "done");
      return !isFirst;
    }
    if (!dryRun && step.kind === "remove" && keys.some((key) => key.section === "serviceAccount")) {
      const former = controlPlanes.flatMap(({ node, config }) =>
        casOf(node, config, "serviceAccount").accepted.map(fingerprintOf)
      );
      if (former.length > 0) await deps.renewPodTokens(former);
    }
    for (const [node, patch] of step.patches) {
      const before = nodes.find((one) => one.node === node)!;
      const text = patchSettings(before.text, patch);
      deps.say(`${node}: ${STEP_LABELS[step.kind][dryRun ? "planned" : "running"]}`);
      if (dryRun) {
        planned.set(node, text);
        continue;
      }
      const after = { node, text, config: configOf(node, text) };
      const run = () => changeNode(deps, options, { before, after, patch });
      await (deps.step?.(node, run) ?? run());
    }
  }
}

/** Applies one step of a rotation to a node, and waits until the node uses its CAs. */
async function changeNode(
  deps: RotationDeps,
  options: RotationOptions,
  { before, after, patch }: { before: ParsedNode; after: ParsedNode; patch: PatchOperation[] },
): Promise<void> {
  const { node } = before;
  const { keys } = options;
  const stateOf = (config: MachineConfig) =>
    JSON.stringify(keys.map(({ section }) => casOf(node, config, section)));
  // Other settings can have changed since all configurations were read, which takes minutes in
  // large clusters.
  await deps.change(node, (now) => {
    const found = stateOf(configOf(node, now));
    // A call that failed without a response may have changed the node.
    if (found === stateOf(after.config)) return now;
    if (found === stateOf(before.config)) return patchSettings(now, patch);
    throw new Error(
      `Cannot rotate the CA: another client has changed the CAs on ${node}. ` +
        "If another rotation is in progress, wait for it to finish, then run the command again",
    );
  });
  await waitUntilCasUsed(deps, after, options);
}

/** Returns the earliest step that one of the keys needs, with the changes of each node in order. */
function nextChanges(nodes: readonly ParsedNode[], keys: readonly NewKey[]) {
  const steps = keys.map((key) => {
    const cas = nodes.filter(({ config }) => hasKey(config, key))
      .map(({ node, config }) => casOf(node, config, key.section));
    const former = cas.find(({ isControlPlane, issuing }) =>
      isControlPlane && issuing !== undefined && !haveSameKey(issuing, key.to.crt)
    )?.issuing;
    return { key: { ...key, former }, step: nextStep(cas, key.to.crt) };
  });
  const kind = STEP_KINDS.find((kind) => steps.some(({ step }) => step?.kind === kind));
  if (kind === undefined) return undefined;
  const patches = new Map<string, PatchOperation[]>();
  for (const { key, step } of steps) {
    for (const cas of step?.kind === kind ? step.nodes : []) {
      patches.set(cas.node, [...patches.get(cas.node) ?? [], ...patchFor(kind, cas, key)]);
    }
  }
  return { kind, patches };
}

function hasKey(config: MachineConfig, { section }: NewKey): boolean {
  return isShared(section) || isControlPlane(config);
}

/**
 * Returns the secrets in the configuration of the first of these control planes.
 * @throws {Error} when one does not have the key of one of the `trusted` CAs (PEM) of the machine
 * API
 */
export function secretsIn(
  controlPlanes: readonly Pick<NodeConfig, "node" | "text">[],
  trusted: string,
): SecretsBundle {
  const parsed = controlPlanes.map(({ node, text }) => ({ node, config: configOf(node, text) }));
  requireKeys(trusted, parsed);
  return existingClusterSecrets(parsed[0]!.config);
}

/**
 * Checks that control planes have the private key of one of the `trusted` CAs (PEM) of the machine
 * API. Workers do not have it, so a compromised worker cannot claim to be a control plane. During a
 * rotation, control planes have one of two CAs, but a new talosconfig contains only one. So the CAs
 * that a control plane with a trusted key accepts are trusted, too.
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
    `Cannot rotate the CA: ${impostor.node} claims to be a control plane node, ` +
      "but does not have the private key for the CA in your talosconfig",
  );
}

/** Parses the configuration of a node. @throws {Error} if it is invalid */
export function configOf(node: string, text: string): MachineConfig {
  const { config } = parseConfig(text);
  if (!config) throw new Error(`The machine configuration on ${node} is invalid`);
  return config;
}

/** Waits until all programs of a node use the CAs in its configuration. Restarts etcd for that. */
async function waitUntilCasUsed(
  { status, restartEtcd, say }: RotationDeps,
  { node, config }: ParsedNode,
  options: RotationOptions,
): Promise<void> {
  const sections = options.keys.filter((key) => hasKey(config, key)).map(({ section }) => section)
    // The API server depends on etcd.
    .toSorted((a, b) => Number(b === "etcd") - Number(a === "etcd"));
  let isRestarted = false;
  await waitUntil(`the new certificates on ${node}`, async () => {
    for (const section of sections) {
      const { issuing, accepted } = casOf(node, config, section);
      const wanted = issuing && [...new Set([issuing, ...accepted].map(fingerprintOf))].join();
      const found = await status(node, section);
      if (wanted && found.accepted.join() !== wanted) return "waiting for the configuration";
      if (found.waitingFor === ETCD_RESTART && !isRestarted) {
        await restartEtcd(node);
        isRestarted = true;
      }
      if (found.waitingFor !== "") return `waiting for ${found.waitingFor}`;
    }
    return undefined;
  }, { ...options, say: (line) => say(`${node}: ${line}`) });
}
