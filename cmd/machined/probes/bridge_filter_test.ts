import assert from "node:assert/strict";
import { rootTest } from "$ffi/testing.ts";
import { exists } from "$lib/files/mod.ts";
import { besidePod, MISSING } from "./testing.ts";

const SYSCTL = "net.bridge.bridge-nf-call-iptables";
const PATH = "/proc/sys/net/bridge/bridge-nf-call-iptables";

rootTest(
  "serviceProbe() reports a bridge that bypasses kube-proxy, whatever the configuration says",
  async () => {
    const found = await besidePod<Record<string, string>>(`
    const proxyPod = { metadata: { namespace: "kube-system", labels: { "k8s-app": "kube-proxy" } } };
    const probe = async ({ sysctls, proxy, pods = [proxyPod] } = {}) => {
      const problems = await serviceProbe({
        config: { machine: { sysctls }, cluster: { proxy } },
        pods: async () => pods,
        pod: async () => undefined,
        isTrial: true,
        signal: pod.signal,
      });
      return problems?.map(({ remedy }) => remedy.name).join() ?? "";
    };
    run("ip link set lo up");
    run("ip link add cni0 type bridge");
    Deno.writeTextFileSync("${PATH}", "0");
    const found = { withoutFlannel: await probe() };
    run("ip link add flannel.1 type vxlan id 1 dstport 4789");
    found.configured = await probe({ sysctls: { "${SYSCTL}": "0" } });
    found.overwritten = await probe({ sysctls: { "${SYSCTL}": "1" } });
    found.ownProxy = await probe({ proxy: { disabled: true } });
    found.withoutProxy = await probe({ pods: [] });
    Deno.writeTextFileSync("${PATH}", "1");
    found.filtered = await probe();
    return found;`);
    assert.deepEqual(found, {
      withoutFlannel: "",
      configured: "sysctl.remove",
      overwritten: "podNetwork.restoreBridgeFilter",
      ownProxy: "podNetwork.restoreBridgeFilter",
      withoutProxy: "",
      filtered: "",
    });
  },
  MISSING ?? (await exists(PATH) ? undefined : "needs br_netfilter"),
);
