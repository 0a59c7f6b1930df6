import assert from "node:assert/strict";
import { rootTest } from "$ffi/testing.ts";
import { besidePod, MISSING } from "./testing.ts";

/** Defines `probe()`, which returns the advice on a worker whose proxy has passed before. */
const WORKER = `
  run("ip link set lo up");
  const probe = async ({ proxy, pods = [], ...changes } = {}) => {
    const problems = await newServiceProbe({
      config: { machine: { type: "join" }, cluster: { proxy } },
      node: { metadata: { name: "a" } },
      pods: async () => pods,
      hasPassed: true,
      signal: pod.signal,
      ...changes,
    });
    return problems?.map(({ remedy }) => remedy.name).join() ?? "no result";
  };`;

rootTest(
  "newServiceProbe() reports a worker without kube-proxy, unless that can be intended",
  async () => {
    const [lost, ...intended] = await besidePod<string[]>(`
    ${WORKER}
    const withOtherNetwork = await probe();
    run("ip link add flannel.1 type vxlan id 1 dstport 4789");
    run("ip link add cni0 type bridge");
    const starting = { metadata: { namespace: "kube-system", labels: { "k8s-app": "kube-proxy" } } };
    return [await probe(), withOtherNetwork, await probe({ pods: [starting] }),
      await probe({ proxy: { disabled: true } }), await probe({ hasPassed: false }),
      await probe({ isTrial: true })];`);
    assert.equal(lost, "proxy.schedule");
    assert.deepEqual(new Set(intended), new Set(["no result"]));
  },
  MISSING,
);

rootTest(
  "newServiceProbe() advises no restart of a proxy that cannot write its rules",
  async () => {
    const found = await besidePod(`
    ${WORKER}
    const options = { hostname: "127.0.0.1", port: 10256, onListen() {} };
    await using server = Deno.serve(options, () => new Response("", { status: 503 }));
    return await probe();`);
    assert.equal(found, "proxy.findCause");
  },
  MISSING,
);
