/** A cluster of three control planes with a virtual IP and one worker, managed from a folder. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { parse, stringify } from "yaml";
import { Operator } from "./_sync.ts";
import { ContainerCluster, type ContainerClusterOptions } from "./containers.ts";

/** Creates the cluster with one `sync`. The caller disposes of the operator's `cluster`. */
export async function createThreeControlPlanes(
  options: ContainerClusterOptions = {},
): Promise<Operator> {
  await using onFailure = new AsyncDisposableStack();
  const cluster = onFailure.use(
    await ContainerCluster.create({ blank: true, masters: 3, workers: 1, vip: true, ...options }),
  );
  const operator = new Operator(cluster);
  await operator.sync(["--new", cluster.names.join()]);
  await cluster.fetchKubeconfig();
  assert.deepEqual(await cluster.readyNodes(), cluster.names);
  onFailure.move();
  return operator;
}

/** Removes a node's entry from the cluster folder. */
export function unlist(operator: Operator, host: string): void {
  const file = parse(Deno.readTextFileSync(join(operator.cluster.folder, "topf.yaml")));
  const nodes = file.nodes.filter((node: { host: string }) => node.host !== host);
  operator.write("topf.yaml", stringify({ ...file, nodes }));
}
