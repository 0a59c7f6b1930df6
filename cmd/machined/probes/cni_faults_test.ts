import assert from "node:assert/strict";
import { type Problem, problemRemedy } from "$lib/problems/mod.ts";
import { explainCniError } from "./cni_faults.ts";

const USED_UP = 'plugin type="flannel" failed (add): no IP addresses available in range set';

/** Explains an error on a node with 13 addresses, on which this many pods of one Job run. */
async function explain(error: string, count = 0): Promise<Problem> {
  const node = { metadata: { name: "a" }, spec: { podCIDRs: ["fd00::/64", "10.244.1.0/28"] } };
  const pod = (podIP: string, phase = "Running") => ({
    metadata: { namespace: "batch", name: "a", ownerReferences: [{ kind: "Job", name: "app" }] },
    status: { phase, podIP },
  });
  const running = Array.from({ length: count }, (_, index) => pod(`10.244.1.${index + 2}`));
  const pods = async () => [...running, pod("10.0.2.16"), pod("10.244.1.2", "Succeeded")];
  const [problem] = await explainCniError({ node, pods }, error) ?? [];
  assert.ok(problem);
  return problem;
}

Deno.test("explainCniError() counts the addresses of a full subnet, and names their user", async () => {
  const problem = await explain(USED_UP, 13);
  assert.match(problem.detail, /13 of the 13 addresses .* 13 of them to Job batch\/app$/);
  assert.match(problemRemedy(problem), /fewer pods/);
  assert.doesNotMatch(problemRemedy(await explain(USED_UP, 3)), /fewer pods/);
});

Deno.test("explainCniError() advises a reboot only if a file of the plugins is at fault", async () => {
  const advisesReboot = async (error: string) => /reboot/.test(problemRemedy(await explain(error)));
  assert.equal(await advisesReboot('failed to find plugin "calico" in path [/opt/cni/bin]'), true);
  assert.equal(await advisesReboot("error getting ClusterInformation: Unauthorized"), false);
  assert.equal(await advisesReboot(USED_UP), false);
});
