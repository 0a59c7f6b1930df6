import { flag, parseDurationMs } from "$lib/cli/mod.ts";
import { SKIP_WORKLOAD_CHECK } from "../nodes/machine_configs.ts";
import { encoding } from "../output/printer.ts";
import { PACE_FLAGS, RESULT_OUTPUT } from "../rollout/flags.ts";
import { runRotation } from "../rotation/run.ts";
import { SECRET_NAMES, SECRETS } from "../rotation/secrets.ts";
import { command, type Session } from "../session.ts";

export const rotateCaCommand = command({
  description: `Rotate the Talos API and Kubernetes certificate authorities

The rotation has three phases: all nodes trust the new CAs, then switch to certificates signed by
them, and finally stop trusting the old CAs. The service account key and the join tokens are
rotated too.

By default, this is a dry run. Pass --dry-run=false to rotate. If a rotation is interrupted, run the
command again with the same secrets file to resume it.`,
  flags: {
    dryRun: flag.boolean("show what would be rotated without changing anything", {
      fallback: true,
    }),
    k8sEndpoint: flag.string(
      "Kubernetes API address, if the one in the kubeconfig isn't reachable",
    ),
    kubernetes: flag.boolean("rotate the Kubernetes, etcd and aggregator CAs", {
      fallback: true,
    }),
    output: RESULT_OUTPUT,
    pause: PACE_FLAGS.pause,
    skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
    serviceAccount: flag.boolean("with --kubernetes, also rotate the service account key", {
      fallback: true,
    }),
    talos: flag.boolean("rotate the Talos API CA", { fallback: true }),
    tokenReload: flag.duration("time to let pods pick up their new service account tokens", {
      fallback: parseDurationMs("1m"),
    }),
    tokens: flag.boolean(
      "also rotate machine.token (with --talos) and cluster.token (with --kubernetes)",
      {
        fallback: true,
      },
    ),
    waitTimeout: flag.duration("timeout for each change on each node", {
      fallback: parseDurationMs("15m"),
    }),
    withSecrets: flag.string(
      "file that holds the new cluster secrets; created if it doesn't exist",
      { fallback: "new-secrets.yaml" },
    ),
  },
  async run(flags, session: Session) {
    session.out.encode = await encoding(flags.output);
    await runRotation(session, {
      names: SECRET_NAMES.filter((name) => SECRETS[name].flags.every((one) => flags[one])),
      path: flags.withSecrets,
      dryRun: flags.dryRun,
      endpoint: flags.k8sEndpoint,
      timeoutMs: flags.waitTimeout,
      pauseMs: flags.pause,
      reloadMs: flags.tokenReload,
      skipWorkloadCheck: flags.skipWorkloadCheck,
    });
  },
});
