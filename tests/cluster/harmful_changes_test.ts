/** Tests that a node refuses or undoes harmful changes, and names their fields. */
// @size long
import { sharedCluster } from "./_cases.ts";
import { containerTest } from "./containers.ts";
import { HARMFUL_CHANGES, runHarmfulChange } from "./harmful_changes.ts";

const onCluster = sharedCluster();

for (const change of HARMFUL_CHANGES) {
  containerTest(
    `the node refuses or undoes ${change.title}`,
    () => onCluster((cluster) => runHarmfulChange(cluster, change)),
    { size: "long" },
  );
}
