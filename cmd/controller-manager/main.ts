/**
 * Talos Controller Manager: runs in Kubernetes and upgrades pools of nodes through the Talos API.
 *
 * @module
 */
import { join } from "node:path";
import { parseArgs } from "node:util";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { readIfPresent } from "$lib/files/mod.ts";
import { removeDefaultCas } from "$lib/http/public_cas.ts";
import { Election, inCluster, KubeClient } from "$lib/kube/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import { CONTROLLER_MANAGER, CREDENTIALS, HEALTH_PORT, NAMESPACE } from "$lib/pool/mod.ts";
import { allInterfaces, type Identity } from "$lib/grpc/mod.ts";
import { accessOf } from "$lib/kube/kubeconfig.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import { credentials, Talosconfig } from "$lib/talosconfig/mod.ts";
import { buildInfo } from "$lib/version/mod.ts";
import { Manager } from "./manager.ts";
import { TalosNode } from "./node_api.ts";
import { listTags } from "./targets.ts";

/** Interval of heartbeats in milliseconds while another instance holds the lease. */
const BEAT_MS = 30_000;

/** Runs until SIGTERM or SIGINT. */
export async function main(args: string[]): Promise<void> {
  removeDefaultCas();
  const { values } = parseArgs({
    args,
    options: {
      kubeconfig: { type: "string" },
      credentials: { type: "string", default: CREDENTIALS.directory },
      namespace: { type: "string", default: NAMESPACE },
      "api-port": { type: "string", default: String(APID_PORT) },
      "health-port": { type: "string", default: String(HEALTH_PORT) },
    },
  });
  const shutdown = new AbortController();
  for (const name of ["SIGTERM", "SIGINT"] as const) {
    Deno.addSignalListener(name, () => shutdown.abort());
  }
  const { signal } = shutdown;
  log(`talos-controller-manager ${buildInfo().tag}`);
  using kube = new KubeClient(
    values.kubeconfig === undefined
      ? await inCluster(Deno)
      : accessOf(await Deno.readTextFile(values.kubeconfig)),
  );
  const health = serveHealth({ port: Number(values["health-port"]), clock: systemClock, signal });
  const election = new Election({
    kube,
    namespace: values.namespace,
    name: CONTROLLER_MANAGER,
    log,
    identity: `${Deno.env.get("POD_NAME") ?? "outside"}_${crypto.randomUUID()}`,
  });
  let isLeader = false;
  const heartbeat = setInterval(() => {
    if (!isLeader) health.beat();
  }, BEAT_MS);
  await election.hold(signal, async (held) => {
    isLeader = true;
    const manager = new Manager({
      kube,
      clock: systemClock,
      log,
      onReconciled: health.beat,
      node: async (host) =>
        new TalosNode({
          ...await identity(join(values.credentials, CREDENTIALS.key)),
          host,
          port: Number(values["api-port"]),
        }),
      tags: async (repository, registry, signal) => {
        const ca = await readIfPresent(join(values.credentials, CREDENTIALS.registryCa));
        return await listTags(repository, { registry, ca, signal });
      },
    });
    await manager.run(held);
    isLeader = false;
  });
  clearInterval(heartbeat);
  await health.finished;
}

/**
 * Reads the credentials for the Talos API from the current context. Called for each node, so that
 * the file can be replaced.
 */
async function identity(path: string): Promise<Identity> {
  const config = Talosconfig.parse(await Deno.readTextFile(path));
  const context = config.find(config.current);
  if (!context) {
    throw new Error(`Cannot use "${path}": its current context "${config.current}" does not exist`);
  }
  const { ca, crt, key } = credentials(config.current, context);
  return { ca, cert: crt, key: tlsKey(key) };
}

function log(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(`${new Date().toISOString()} ${line}\n`));
}

/**
 * Time without a heartbeat after which this instance is unhealthy. A reconciliation is shorter,
 * because every call in it has a deadline.
 */
const LATE_MS = 10 * 60_000;

/** Serves `/healthz`: 200 while `beat` is called regularly, 503 otherwise. */
function serveHealth(
  { port, clock, signal }: {
    readonly port: number;
    readonly clock: Clock;
    readonly signal: AbortSignal;
  },
): { beat(): void; readonly finished: Promise<void> } {
  let beatMs = clock.monotonic();
  const server = Deno.serve(
    { hostname: allInterfaces(), port, signal, onListen: () => {} },
    (request) => {
      if (new URL(request.url).pathname !== "/healthz") return new Response(null, { status: 404 });
      const late = clock.monotonic() - beatMs > LATE_MS;
      return new Response(late ? "the last reconciliation took too long\n" : "ok\n", {
        status: late ? 503 : 200,
      });
    },
  );
  return {
    beat: () => void (beatMs = clock.monotonic()),
    finished: server.finished,
  };
}

if (import.meta.main) {
  try {
    await main(Deno.args);
  } catch (error) {
    log(messageOf(error));
    Deno.exit(1);
  }
  // Open connections would keep the process running.
  Deno.exit(0);
}
