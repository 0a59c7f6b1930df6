/** Restores the configured sysctls that the kubelet overwrites each time it starts. */
import type { MachineConfig } from "$lib/config/mod.ts";
import { type Controller, weak } from "$lib/cosi/mod.ts";
import { ACTIVE_CONFIG } from "$lib/resources/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";

/**
 * What `setupKernelTunables` of the kubelet writes. Its only alternative, `protectKernelDefaults`,
 * is to exit if the kernel has other values.
 */
const KUBELET_SYSCTLS: Readonly<Record<string, string>> = {
  "vm.overcommit_memory": "1",
  "vm.panic_on_oom": "0",
  "kernel.panic": "10",
  "kernel.panic_on_oops": "1",
  "kernel.keys.root_maxkeys": "1000000",
  "kernel.keys.root_maxbytes": "25000000",
};

/** How often to check the sysctls, because the kubelet does not report when it has written them. */
const CHECK_MS = 5_000;

interface KubeletSysctlDeps {
  /** The kernel argument `panic`. */
  readonly panicSeconds: number | undefined;
  readonly read: (name: string) => Promise<string>;
  readonly write: (name: string, value: string) => void;
  readonly log: (line: string) => void;
}

/** Returns the configured sysctls to which the kubelet gives another value. */
function contested(config: MachineConfig | undefined, panicSeconds: number | undefined) {
  const values = new Map<string, string>();
  if (panicSeconds !== undefined) values.set("kernel.panic", String(panicSeconds));
  for (const [name, value] of Object.entries(config?.machine.sysctls ?? {})) {
    values.set(name.replaceAll("/", "."), value.trim());
  }
  return [...values].filter(([name, value]) => (KUBELET_SYSCTLS[name] ?? value) !== value);
}

/** Returns the controller. It leaves values alone that a pod has set. */
export function kubeletSysctlController(deps: KubeletSysctlDeps): Controller {
  return {
    name: "k8s.KubeletSysctlController",
    inputs: [weak(MachineConfigResource, ACTIVE_CONFIG)],
    outputs: [],
    async run(rt) {
      const logFaults = logChanges(rt.log.bind(rt));
      for await (const pass of rt.passes()) {
        const config = (await pass.find(MachineConfigResource, ACTIVE_CONFIG))?.config;
        const faults: string[] = [];
        for (const [name, value] of contested(config, deps.panicSeconds)) {
          pass.pollAfter(CHECK_MS);
          try {
            if ((await deps.read(name)).trim() !== KUBELET_SYSCTLS[name]) continue;
            deps.write(name, value);
            deps.log(`restored sysctl ${name} to ${value} because the kubelet had changed it`);
          } catch (error) {
            faults.push(messageOf(error));
          }
        }
        if (faults.length > 0) logFaults(faults.join("; "));
      }
    },
  };
}
