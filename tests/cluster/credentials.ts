/**
 * Tries what the holder of a cluster's secrets can do, with credentials that are made from them.
 */
import { join } from "node:path";
import { createAdminIdentity, type SecretsBundle } from "$lib/config/mod.ts";
import { EtcdClient, writeKey } from "$lib/etcd/mod.ts";
import { freePort } from "$lib/etcd/testing.ts";
import { hoursMs, issueLeaf, type PemPair, sortCas, type Subject } from "$lib/pki/mod.ts";
import { addContext, contextOf, Talosconfig } from "$lib/talosconfig/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { SOCKETS } from "../../cmd/talosctl/cluster/containers/network_process.ts";
import { forward } from "../../cmd/talosctl/cluster/containers/relay.ts";
import type { ContainerCluster } from "./containers.ts";

/** The result of an attempt that succeeds. Any other result is the error. */
export const ACCEPTED = "accepted";

/** Returns a URL on this host for a port of a node. */
export function urlOf(cluster: ContainerCluster, ip: string, port: number): string {
  const listen = { hostname: "127.0.0.1", port: freePort() };
  const socket = join(cluster.containers.directory, SOCKETS.cluster);
  forward(listen, socket, () => ({ hostname: ip, port }));
  return `https://${listen.hostname}:${listen.port}`;
}

export function clientOf(ca: PemPair, subject: Subject = { commonName: "test" }): Promise<PemPair> {
  const usages = ["clientAuth"] as const;
  return issueLeaf({
    ca,
    kind: "ecdsa-p256",
    subject,
    usages,
    now: new Date(),
    lifetimeMs: hoursMs(1),
  });
}

/** The secrets of a cluster at some time, and a token that its key for service accounts signed. */
export interface Held {
  readonly secrets: SecretsBundle;
  readonly token: string;
}

/**
 * Returns what the first control plane answers to each credential of `held`. All clients trust the
 * CAs in `present`, so that only the server can be the one that refuses.
 */
export async function tryCredentials(
  cluster: ContainerCluster,
  { secrets, token }: Held,
  present: SecretsBundle,
): Promise<Record<string, string>> {
  const node = cluster.node(cluster.masters[0]!);
  const url = urlOf(cluster, node.ip, 6443);
  const kubernetes = async (headers: Record<string, string>, leaf?: PemPair) => {
    const identity = leaf ? { cert: leaf.crt, key: leaf.key } : {};
    const caCerts = [sortCas(present.kubernetesCa.crt).cas];
    using client = Deno.createHttpClient({ caCerts, ...identity });
    // Every authenticated user may read this, and no anonymous one.
    const { status, body } = await fetch(`${url}/api`, { client, headers });
    await body?.cancel();
    return status === 200 ? ACCEPTED : `HTTP ${status}`;
  };
  const admin = await createAdminIdentity({ ca: secrets.ca, now: new Date() });
  const context = contextOf({ ca: present.ca.crt, ...admin }, { endpoints: [node.address] });
  const talosconfig = addContext(Talosconfig.empty(), "held", context).toString();
  const file = await cluster.user.file("held-talosconfig", talosconfig);
  const talos = await cluster.user.run(["--talosconfig", file, "-n", node.address, "version"]);
  using etcd = new EtcdClient({
    endpoints: [urlOf(cluster, node.ip, 2379)],
    ca: present.etcdCa.crt,
    client: await clientOf(secrets.etcdCa),
  });
  const proxy = await clientOf(secrets.aggregatorCa!, { commonName: "front-proxy-client" });
  return {
    machine: talos.code === 0 ? ACCEPTED : talos.stderr,
    etcd: await writeKey(etcd, "test", "1", {}).then(() => ACCEPTED, messageOf),
    kubernetes: await kubernetes({}, await clientOf(secrets.kubernetesCa)),
    aggregator: await kubernetes({ "X-Remote-User": "someone" }, proxy),
    serviceAccount: await kubernetes({ authorization: `Bearer ${token}` }),
    bootstrapToken: await kubernetes({ authorization: `Bearer ${secrets.bootstrapToken}` }),
  };
}
