/** The list of what the node repairs by itself. */
import { systemClock } from "$lib/clock/mod.ts";
import { type KubeObject, TYPES } from "$lib/kube/mod.ts";
import type { ProblemCheck } from "$lib/resources/mod.ts";
import { currentTrial } from "./config/change_status.ts";
import { isStopped } from "./containers/running.ts";
import { isAddonPod } from "./kubernetes/manifests/kube_proxy.ts";
import { ownKube } from "./kubernetes/node/node.ts";
import type { Machine } from "./machine.ts";
import { runProgram } from "./process/program.ts";
import { addonDamage, findAddon } from "./repair/addon_pods.ts";
import { flannelAddon, type FlannelDeps, PROXY_ADDON } from "./repair/addons.ts";
import { repairCheck } from "./repair/check.ts";
import { damagedCheckpoints } from "./repair/kubelet_state.ts";
import { leakedAddresses } from "./repair/pod_addresses.ts";

const LIST_NAT_TABLE = { path: "/usr/sbin/nft", args: ["list", "table", "ip", "flannel-ipv4"] };

export function nodeRepairs(
  machine: Machine,
  nodeAnnotations: FlannelDeps["nodeAnnotations"],
): ProblemCheck {
  const { containers: { cri, pods }, host, log, logs, runtime, services } = machine;
  const isOwnPod = async (name: string, signal: AbortSignal) => {
    using own = await ownKube(machine);
    const place = { namespace: "kube-system", name };
    const pod = await own.kube.find<KubeObject>(TYPES.pods, place, { signal });
    return pod !== undefined && isAddonPod(pod);
  };
  const flannel = flannelAddon({
    nodeAnnotations,
    hasNatTable: (signal) =>
      runProgram(host.programs, LIST_NAT_TABLE, signal).then(() => true, () => false),
    isStopped: (container, signal) => isStopped(pods, container, signal),
  });
  return repairCheck({
    finders: [
      addonDamage(flannel, { cri, isOwnPod }),
      addonDamage(PROXY_ADDON, { cri, isOwnPod }),
      leakedAddresses({
        directory: "/var/lib/cni/networks/cbr0",
        cri,
        async isOwnNetwork(signal) {
          const found = await findAddon(cri, flannel.name, signal);
          return found !== undefined && await isOwnPod(found.pod, signal);
        },
      }),
      damagedCheckpoints({
        directory: "/var/lib/kubelet",
        listen: (listener) =>
          logs.listen((id, line) => {
            if (id === "kubelet") listener(line);
          }, new AbortController().signal),
      }),
    ],
    isRunning: () => services.status("cri")?.up === true,
    isOnTrial: async () => await currentTrial(runtime.state) !== "",
    clock: systemClock,
    log,
  });
}
