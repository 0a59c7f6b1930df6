/** Tests that `talosctl why` names the causes of common failures, without destructive advice. */
// @size long
import { sharedCluster } from "./_cases.ts";
import { containerTest } from "./containers.ts";
import { FAILURES, KNOWN_FAILURES, runFailure } from "./failures.ts";

const onCluster = sharedCluster();

for (const failure of [...KNOWN_FAILURES, ...FAILURES]) {
  containerTest(
    `why names the cause when ${failure.title}`,
    () => onCluster((cluster) => runFailure(cluster, failure)),
    { size: "long" },
  );
}
