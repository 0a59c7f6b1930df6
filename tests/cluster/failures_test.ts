/** Tests that `talosctl why` names the causes of common failures, and that its advice repairs. */
// @size long
import { sharedCluster } from "./_cases.ts";
import { Shop } from "./_shop.ts";
import { containerTest } from "./containers.ts";
import { CONFIG_FAILURES, SERVER } from "./failures/config.ts";
import { KUBERNETES_FAILURES } from "./failures/kubernetes.ts";
import { MEASURED_FAILURES } from "./failures/measured.ts";
import { NETWORK_FAILURES } from "./failures/network.ts";
import { NODE_FAILURES } from "./failures/node.ts";
import { REPORTED_FAILURES } from "./failures/reported.ts";
import { runFailure } from "./failures/run.ts";
import { TAMPERING_FAILURES } from "./failures/tampering.ts";
import { VICTIM_FAILURES } from "./failures/victims.ts";
import { WORKLOAD_FAILURES } from "./failures/workloads.ts";

/** `deno test --filter` selects a row by its title, or a part such as `(network)`. */
const TABLE = {
  workloads: WORKLOAD_FAILURES,
  tampering: TAMPERING_FAILURES,
  node: NODE_FAILURES,
  network: NETWORK_FAILURES,
  config: CONFIG_FAILURES,
  kubernetes: KUBERNETES_FAILURES,
  reported: REPORTED_FAILURES,
  victims: VICTIM_FAILURES,
  measured: MEASURED_FAILURES,
};

const onCluster = sharedCluster(async () =>
  (await Shop.start({ workers: 1, patch: [SERVER.patch] })).cluster
);

for (const [part, failures] of Object.entries(TABLE)) {
  for (const failure of failures) {
    containerTest(`why leads to the repair when ${failure.title} (${part})`, async () => {
      if (!failure.masters) return await onCluster((cluster) => runFailure(cluster, failure));
      await using own = await Shop.start({ masters: failure.masters });
      await runFailure(own.cluster, failure);
    }, { size: "long" });
  }
}
