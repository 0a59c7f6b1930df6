/**
 * Each part of the table of failures is a test file with its own cluster. So parts can run at the
 * same time.
 */
import { sharedCluster } from "../_cases.ts";
import { Shop } from "../_shop.ts";
import { containerTest } from "../containers.ts";
import { SERVER } from "./config.ts";
import type { Failure } from "./row.ts";
import { runFailure } from "./run.ts";

/** Declares a test for each row. `deno test --filter` selects a row by its title. */
export function declareFailures(failures: readonly Failure[]): void {
  const onCluster = sharedCluster(async () =>
    (await Shop.start({ workers: 1, patch: [SERVER.patch] })).cluster
  );
  for (const failure of failures) {
    containerTest(`why leads to the repair when ${failure.title}`, async () => {
      if (!failure.masters) return await onCluster((cluster) => runFailure(cluster, failure));
      await using own = await Shop.start({ masters: failure.masters });
      await runFailure(own.cluster, failure);
    }, { size: "long" });
  }
}
