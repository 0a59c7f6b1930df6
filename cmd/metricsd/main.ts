/**
 * metricsd serves the metrics that machined writes to its stdin. It has no keys and calls nothing,
 * so its clients cause no work in any other process.
 */
import { parseArgs } from "node:util";
import {
  healthLineSocket,
  HealthState,
  type MetricsdSettings,
  readSettings,
  serveHealthLine,
} from "$lib/daemon/mod.ts";
import { allInterfaces } from "$lib/grpc/mod.ts";
import { revokePermissions } from "$lib/role/mod.ts";
import { SOCKETS } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import { MetricsServer } from "./server.ts";

/** Runs metricsd until stdin ends. machined restarts it for another address or port. */
export async function main(args: string[]): Promise<void> {
  const { values } = parseArgs({
    args,
    options: { socket: { type: "string", default: SOCKETS.metricsd } },
  });
  await revokePermissions(Deno.permissions, ["run", "ffi", "sys", "env"]);
  const health = new HealthState();
  const line = await serveHealthLine(healthLineSocket(values.socket), health);
  let server: MetricsServer | undefined;
  for await (const settings of readSettings<MetricsdSettings>(Deno.stdin.readable, log)) {
    server ??= new MetricsServer(listen(settings));
    server.publish(settings.text);
    health.ready = true;
  }
  server?.close();
  await line.close();
}

function listen({ address, port }: MetricsdSettings): Deno.TcpListener {
  const hostname = address || allInterfaces();
  try {
    return Deno.listen({ hostname, port });
  } catch (error) {
    const remedy = "check the settings in machine.metrics";
    log(`Cannot listen on port ${port} of ${hostname}: ${messageOf(error)}; ${remedy}`);
    Deno.exit(1);
  }
}

function log(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(`${line}\n`));
}
