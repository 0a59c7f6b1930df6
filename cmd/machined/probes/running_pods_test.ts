import assert from "node:assert/strict";
import { lacksProgram, rootTest } from "$ffi/testing.ts";
import type { Problem } from "$lib/problems/mod.ts";
import { besidePod, MISSING } from "./testing.ts";

/**
 * Builds the links of flannel with one pod at 192.0.2.2, and defines `probe()`. That takes the last
 * numbers of the addresses of the pods that Kubernetes lists.
 */
const NODE = `
  run("ip link add flannel.1 type vxlan id 1 dstport 4789");
  run("ip link add cni0 up type bridge");
  run("ip address flush dev host");
  run("ip link set host down");
  run("ip link set host name veth1 master cni0 up");
  run("ip address add 192.0.2.1/24 dev cni0");
  for (let i = 0; i < 20 && await ping(pod, "192.0.2.1", 68) !== "answered"; i++);
  const probe = async (numbers, { policies = [], sandboxes = numbers } = {}) => {
    const pods = numbers.map((number) => ({
      metadata: { namespace: "shop", name: "web-" + number, uid: "" + number, labels: { a: "b" } },
      status: { phase: "Running", podIP: "192.0.2." + number },
    }));
    const items = sandboxes.map((id) => ({ id, state: 0, metadata: { uid: "" + id } }));
    const cri = {
      listPodSandbox: async () => ({ items }),
      podSandboxStatus: async ({ podSandboxId }) =>
        ({ status: { network: { ip: "192.0.2." + podSandboxId } } }),
    };
    const kube = { list: async () => ({ items: policies, metadata: {} }) };
    const context = { kube, machine: { containers: { cri } }, pods: async () => pods };
    return await runningPodsProbe({ ...context, signal: pod.signal }) ?? "no result";
  };`;

rootTest("runningPodsProbe() names the pods that have lost their bridge", async () => {
  const [before, [after], shielded, ended] = await besidePod<[[], [Problem], string, string]>(`
    ${NODE}
    const before = await probe([2]);
    run("ip link del cni0");
    const policies = [{ spec: { podSelector: { matchLabels: { a: "b" } } } }];
    return [before, await probe([2]), await probe([2], { policies }),
      await probe([2], { sandboxes: [] })];`);
  assert.deepEqual([before, shielded, ended], [[], "no result", "no result"]);
  assert.equal(after.code, "pods.unreachable");
  assert.match(after.detail, /^1 of 1 .*shop\/web-2.* no longer attached to the cni0 bridge$/);
  assert.deepEqual(after.remedy, { name: "podNetwork.reattachPods", args: {} });
}, MISSING);

rootTest(
  "runningPodsProbe() blames no part of the node for pods that are only silent",
  async () => {
    const [some, [all]] = await besidePod<[string, [Problem]]>(`
    ${NODE}
    const some = await probe([2, 3, 4]);
    nft("chain test { type filter hook input priority 0; icmp type echo-reply drop; };");
    return [some, await probe([2, 3])];`);
    assert.equal(some, "no result");
    assert.match(all.detail, /^2 of 2 running pods/);
    assert.deepEqual(all.remedy, { name: "pods.findSilence", args: {} });
  },
  MISSING ?? lacksProgram("nft"),
);
