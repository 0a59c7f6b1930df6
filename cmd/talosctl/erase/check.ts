/**
 * Decides whether a command may erase data on nodes. Every such command asks here first, for all of
 * its nodes at once, so that a refusal leaves all of them untouched.
 */
import { type KubeClient, type KubeNode, TYPES } from "$lib/kube/mod.ts";
import { COPY_VAR, messageOf, printable } from "$lib/text/mod.ts";
import type { Client } from "../client/client.ts";
import { findTalosControlPlane } from "../client/talos_control_plane.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import type { Erasure } from "./erasure.ts";
import { lostVolumes, readNodeName, readStorage } from "./node.ts";
import { describeVolume, HOSTNAME_LABEL, readBoundVolumes } from "./volumes.ts";

const KUBERNETES_MS = 15_000;

export interface EraseRequest {
  /** A client for each node, by the name that messages use. */
  readonly nodes: ReadonlyMap<string, Client>;
  readonly erasure: Erasure;
  /** Clients whose endpoints may be control plane nodes. They are tried in order. */
  readonly endpoints: readonly Client[];
  /** Replaces the server in the kubeconfig, unless it is empty. */
  readonly kubernetesEndpoint: string;
  /** The value of `--allow-data-loss`. */
  readonly allowsDataLoss: boolean;
  /** The value of `--graceful`, if the command has that flag. */
  readonly graceful?: boolean;
}

export interface EraseVerdict {
  /** If set, nothing may be erased. */
  readonly refusal?: string;
  /** The refusals that the user's flags have overridden. */
  readonly warnings: readonly string[];
}

/** The descriptions of the volumes that a node would lose, or the reason why they're unknown. */
interface Loss {
  readonly node: string;
  readonly volumes: readonly string[];
  readonly fault?: string;
}

export async function checkErasure(request: EraseRequest): Promise<EraseVerdict> {
  const { nodes, allowsDataLoss, graceful } = request;
  const losses = await findLosses(request).catch((error): Loss[] => {
    const fault = `Kubernetes is unavailable: ${messageOf(error)}`;
    return [{ node: [...nodes.keys()].join(", "), volumes: [], fault }];
  });
  for (const { signal } of nodes.values()) signal.throwIfAborted();
  const lost = losses.filter(({ volumes }) => volumes.length > 0);
  const unknown = losses.filter(({ fault }) => fault !== undefined);
  if (lost.length > 0 && !allowsDataLoss) return { refusal: lossRefusal(lost), warnings: [] };
  const needsCheck = !allowsDataLoss && graceful !== false;
  if (unknown.length > 0 && needsCheck) {
    return { refusal: unknownRefusal(unknown, request), warnings: [] };
  }
  const warnings = [
    ...lost.map(({ node, volumes }) =>
      `${node} will lose the data of these claims, so delete them afterward: ${volumes.join(", ")}`
    ),
    ...unknown.map(({ node, fault }) => `the volumes on ${node} were not checked: ${fault}`),
  ];
  return { warnings };
}

function lossRefusal(lost: readonly Loss[]): string {
  return [
    `Cannot erase ${lost.map(({ node }) => node).join(", ")}: these PersistentVolumeClaims would ` +
    "lose their data:",
    ...lost.flatMap(({ node, volumes }) => volumes.map((volume) => `  - ${volume} on ${node}`)),
    "Replicated storage, such as Longhorn or Ceph, is not checked.",
    "Nothing was erased. Move the data and delete the claims, or add --allow-data-loss.",
  ].join("\n");
}

function unknownRefusal(unknown: readonly Loss[], { graceful }: EraseRequest): string {
  return [
    ...unknown.map(({ node, fault }) => `Cannot check which volumes ${node} would lose: ${fault}`),
    `Nothing was erased. Fix this, or ${COPY_VAR} and add --allow-data-loss` +
    (graceful ? " or --graceful=false." : "."),
  ].join("\n");
}

/** @throws {Error} if Kubernetes can't be asked */
async function findLosses(request: EraseRequest): Promise<Loss[]> {
  const { erasure } = request;
  using access = await openKubernetes(request);
  const kube = await access.client();
  const call = { signal: access.talos.signal, timeoutMs: KUBERNETES_MS };
  const bound = await readBoundVolumes(kube, call);
  if (bound.length === 0) return [];
  return await Promise.all([...request.nodes].map(async ([node, client]): Promise<Loss> => {
    try {
      const name = await readNodeName(client);
      const labels = await readLabels(kube, name, call);
      const own = { client, name, labels, erasure, readStorage: () => readStorage(client) };
      const volumes = await lostVolumes(bound, own);
      return { node, volumes: volumes.map(describeVolume).map((text) => printable(text)) };
    } catch (error) {
      return { node, volumes: [], fault: messageOf(error) };
    }
  }));
}

/** Deleting a Node doesn't unbind its volumes, so a node without one gets the usual label. */
async function readLabels(
  kube: KubeClient,
  name: string,
  call: Parameters<KubeClient["find"]>[2],
): Promise<Record<string, string>> {
  const node = await kube.find<KubeNode>(TYPES.nodes, { name }, call);
  return { [HOSTNAME_LABEL]: name, ...node?.metadata.labels };
}

/** Gets a kubeconfig from one of our control plane nodes, or else from one that runs Talos. */
async function openKubernetes({ endpoints, kubernetesEndpoint }: EraseRequest) {
  const open = async (controlPlane: Client): Promise<KubeAccess> => {
    const access = new KubeAccess(controlPlane, kubernetesEndpoint);
    await access.client();
    return access;
  };
  const errors: unknown[] = [];
  for (const client of endpoints) {
    try {
      return await open(client);
    } catch (error) {
      errors.push(error);
    }
  }
  const talos = await findTalosControlPlane(endpoints);
  if (talos) return await open(talos.client);
  throw new Error(
    `no endpoint provides a kubeconfig (${messageOf(errors[0])}); --endpoints needs a working ` +
      "control plane node",
  );
}
