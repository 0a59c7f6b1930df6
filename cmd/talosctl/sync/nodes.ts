/** Connections to the nodes of a folder. They need no talosconfig. */
import { keyFingerprint } from "$lib/grpc/mod.ts";
import type { KubeClient } from "$lib/kube/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import { Balancer } from "../client/balancer.ts";
import { Client } from "../client/client.ts";
import { type Identity, parseEndpoint } from "../client/endpoints.ts";
import type { Folder, FolderNode } from "../folder/mod.ts";
import type { Session } from "../session.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import type { Rollout } from "../rollout/rollout.ts";
import type { Member } from "../rollout/state.ts";
import type { Facts, NodeFacts } from "./plan.ts";
import type { Progress } from "./progress.ts";

/** The state that all steps of one run share. */
export interface Run {
  readonly nodes: Nodes;
  readonly facts: Facts;
  readonly rollout: Rollout;
  readonly progress: Progress;
  /** Connects to Kubernetes. The client lasts until the end of the run. */
  readonly kubernetes: () => Promise<KubeClient>;
}

/** The inputs of the step of one node. `wait.say` updates its progress. */
export interface NodeWork {
  readonly nodes: Nodes;
  readonly node: NodeFacts;
  readonly wait: WaitOptions;
  /** Prints a permanent line about the node. */
  readonly note: (line: string) => void;
  readonly skipWorkloadCheck: boolean;
}

/**
 * How often to renew the client certificate. It is valid for an hour, and a run can take longer.
 */
const RENEW_MS = 15 * 60_000;
const DIAL_MS = 5_000;

export class Nodes implements Disposable {
  /**
   * The nodes of the cluster that are not in the folder. Calls to them go through a control plane.
   */
  strays: readonly Omit<Member, "client">[] = [];
  /** The hosts that are not in the cluster yet, or no longer. */
  readonly absent = new Set<string>();
  /** The new addresses of the hosts that this run has moved. */
  readonly moved = new Map<string, string>();
  /** The key fingerprint of each new host: the one from `--new`, or else the first one seen. */
  readonly fingerprints = new Map<string, string>();
  /** The Node name that each host has to confirm before it's changed, if one is known. */
  readonly nodeNames = new Map<string, string | undefined>();
  /** The version of each host that runs Talos. */
  readonly talosVersions = new Map<string, string>();
  readonly #identity: Identity = {};
  readonly #balancers = new Map<string, Balancer>();
  readonly #timer = setInterval(() => this.logIn(), RENEW_MS);

  constructor(readonly session: Session, readonly folder: Folder) {}

  /** Creates the client certificate for all further connections. */
  async logIn(): Promise<void> {
    const credentials = await this.folder.credentials();
    Object.assign(this.#identity, credentials, { key: tlsKey(credentials.key) });
  }

  readonly members = (): Member[] =>
    [
      ...this.folder.nodes.map(({ host, address, role }) => ({
        name: host,
        address: this.moved.get(host) ?? address,
        isControlPlane: role === "control-plane",
      })),
      ...this.strays,
    ].filter(({ name }) => !this.absent.has(name))
      .map((member) => ({
        ...member,
        talosVersion: this.talosVersions.get(member.name),
        client: () => this.client(member.name),
      }));

  client(name: string): Client {
    const node = this.folder.nodes.find(({ host }) => host === name);
    if (node && !this.moved.has(name)) return this.#shared([this.endpoint(node)]);
    const stray = this.strays.find((one) => one.name === name);
    return this.controlPlanes().only(this.moved.get(name) ?? stray?.address ?? name);
  }

  /** Like `client()`, for changes. Any other machine at the host's address refuses them. */
  changing(name: string): Client {
    return this.client(name).expecting(this.nodeNames.get(name));
  }

  /** Returns a client for the first control plane that answers. */
  controlPlanes(): Client {
    return this.#shared(this.#endpoints());
  }

  endpoint(node: FolderNode): string {
    const endpoint = this.folder.endpoint(node);
    // The node of a local cluster keeps its loopback endpoint, because its own address cannot be
    // reached from this host.
    return endpoint === node.address ? this.moved.get(node.host) ?? endpoint : endpoint;
  }

  /**
   * Returns a client with its own connections, which the caller must dispose of. Without an
   * `endpoint`, it connects through the control planes.
   */
  separate(nodes: readonly string[], endpoint?: string): Client {
    const balancer = this.#balancer(endpoint ? [endpoint] : this.#endpoints());
    return new Client(balancer, nodes, this.session.signal);
  }

  /** Like `separate()`, for a node in maintenance mode. It accepts only one key for each host. */
  maintenance(node: FolderNode, endpoint = this.endpoint(node)): Client {
    const accept = (certificate: Uint8Array) => {
      const found = keyFingerprint(certificate);
      if (!this.fingerprints.has(node.host)) this.fingerprints.set(node.host, found);
      return this.fingerprints.get(node.host) === found;
    };
    return new Client(this.#balancer([endpoint], { accept }), [], this.session.signal);
  }

  #endpoints(): string[] {
    return this.folder.nodes.filter(({ host, role }) => role !== "worker" && !this.absent.has(host))
      .map((node) => this.endpoint(node));
  }

  #shared(endpoints: readonly string[]): Client {
    const balancer = this.#balancers.get(endpoints.join()) ?? this.#balancer(endpoints);
    this.#balancers.set(endpoints.join(), balancer);
    return new Client(balancer, [], this.session.signal);
  }

  #balancer(names: readonly string[], identity = this.#identity): Balancer {
    const endpoints = names.map(parseEndpoint);
    const { env } = this.session.host;
    return new Balancer({ endpoints, identity, order: "ordered", dialMs: DIAL_MS, env });
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
    for (const balancer of this.#balancers.values()) balancer[Symbol.dispose]();
  }
}
