/** Compares a node on which pods fail with one on which they work. */
import { formatPath, parseConfig, planChange } from "$lib/config/mod.ts";
import {
  type Explanation,
  kubernetesNodeOf,
  type NodeReport,
  type PodFault,
} from "$lib/diagnosis/mod.ts";
import type { Client } from "../client/client.ts";
import { readConfig } from "./machine_configs.ts";

/** These fields differ between all nodes. */
const OF_IDENTITY = /^machine\.(network\.(hostname|interfaces.*\.(cidr|addresses))|certSANs)\b/;
/** A worker chooses the keys in its configuration, so a path is shown only while it is plain. */
const PLAIN_PART = /^(?:[\w./-]|\[\d+\])*/;
const MAX_FIELDS = 5;

/**
 * Adds to the problem of one node how it differs from a node of the same role on which the pods
 * work. Only `os:admin` can read the configurations. No value is shown.
 */
export async function withDifferences(
  client: Client,
  cause: Explanation,
  faults: readonly PodFault[],
  cluster: readonly NodeReport[],
): Promise<Explanation> {
  const failing = cluster.find(({ node }) => node === cause.nodes[0]);
  if (!failing?.answer) return cause;
  const working = faults.filter(({ node }) => node === failing.node)
    .flatMap(({ workload }) => workload.readyNodes);
  const healthy = cluster.find((one) =>
    one !== failing && one.answer && !!one.isProven === !!failing.isProven &&
    working.includes(kubernetesNodeOf(one, cluster)?.name ?? "")
  );
  if (!healthy) return cause;
  const [from, to] = await Promise.all(
    [healthy, failing].map(({ node, target = node }) =>
      readConfig(client.only(target))
        .then(({ text }) => parseConfig(text, { own: true }).config, () => undefined)
    ),
  );
  const fields = (from && to ? planChange(from, to) : []).map(({ path }) => formatPath(path))
    .filter((field) => !OF_IDENTITY.test(field))
    .map((field) => PLAIN_PART.exec(field)?.[0] ?? "");
  const hasOtherRelease = healthy.answer?.state?.version !== failing.answer.state?.version;
  const differences = [...hasOtherRelease ? ["its release"] : [], ...fields.slice(0, MAX_FIELDS)];
  if (differences.length === 0) return cause;
  const text = `the pods work on ${healthy.node}, which differs from this node ` +
    `in ${differences.join(", ")}`;
  return { ...cause, remedy: `${text}; ${cause.remedy}` };
}
