/** A folder for `plan` and `sync` that describes the one machine of a test. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { parse } from "yaml";
import { encodeSecrets, KUBERNETES_VERSION, parseConfig, secretsOf } from "$lib/config/mod.ts";
import type { DiskNode } from "./disk_node.ts";
import { freeAddress } from "./node.ts";
import { say } from "./served_images.ts";

const HOST = "vm";

/**
 * Runs `sync` with the first configuration of the machine and these fields of `machine.install`.
 * Checks that it succeeds and leaves no step, and returns its output.
 */
export async function syncMachine(machine: DiskNode, install: object): Promise<string> {
  const { user } = machine;
  await writeFolder(machine, install);
  const { code, stdout, stderr } = await user.run(["sync", "--yes", "--nodes-filter", HOST]);
  say(stdout + stderr);
  assert.equal(code, 0, stderr);
  const plan = await user.run(["plan", "--nodes-filter", HOST, "--output", "json"]);
  assert.deepEqual(JSON.parse(plan.stdout).steps, []);
  return stdout;
}

async function writeFolder({ node, user }: DiskNode, install: object): Promise<void> {
  const { machine, cluster } = parse(node.identity.config);
  Object.assign(machine.install, install);
  const patch = Object.entries({ machine, cluster })
    .map(([key, value]) => ({ op: "replace", path: `/${key}`, value }));
  await Deno.mkdir(join(user.home, "all"), { recursive: true });
  await user.file("all/node.yaml", JSON.stringify(patch));
  const secrets = secretsOf(parseConfig(node.identity.config).config!);
  await user.file("secrets.yaml", encodeSecrets(secrets));
  // The missing control plane prevents a bootstrap, for which the machine has no images.
  const nodes = Object.entries({ [HOST]: node.address, missing: freeAddress() })
    .map(([host, ip]) => ({ host, ip, role: "control-plane" }));
  const file = { clusterName: "test", clusterEndpoint: cluster.controlPlane.endpoint, nodes };
  await user.file("topf.yaml", JSON.stringify({ ...file, kubernetesVersion: KUBERNETES_VERSION }));
}
