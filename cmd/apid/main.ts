import { parseArgs } from "node:util";
import { type ApidSettings, readSettings } from "$lib/daemon/mod.ts";
import { allInterfaces, type Identity } from "$lib/grpc/mod.ts";
import { revokePermissions } from "$lib/role/mod.ts";
import { APID_PORT, SOCKETS } from "$lib/role/paths.ts";
import { messageOf } from "$lib/text/mod.ts";
import { BACKEND_SOCKETS, startRouter } from "./router.ts";
import { type Apid, startApid, startMaintenance } from "./server.ts";

/** Runs apid until stdin ends. The settings on stdin say which API it serves. */
export async function main(args: string[]): Promise<void> {
  const { values } = parseArgs({
    args,
    options: {
      host: { type: "string", default: allInterfaces() },
      port: { type: "string", default: String(APID_PORT) },
      socket: { type: "string", default: SOCKETS.apid },
      "router-socket": { type: "string", default: SOCKETS.routerd },
      machined: { type: "string", default: BACKEND_SOCKETS.machined },
      maintenance: { type: "string", default: SOCKETS.maintenance },
      networkd: { type: "string", default: BACKEND_SOCKETS.networkd },
      timed: { type: "string", default: BACKEND_SOCKETS.timed },
      "node-port": { type: "string", default: String(APID_PORT) },
    },
  });
  await revokePermissions(Deno.permissions, ["run", "ffi", "sys", "env"]);
  const { host, socket, "router-socket": routerSocket, machined, networkd, timed } = values;
  const port = Number(values.port);
  const backends = { machined, networkd, timed };
  const router = await startRouter({ socket: routerSocket, backends });
  log(`${ROUTERD_PREFIX}listening on ${routerSocket}`);
  const listener = new ApiListener({
    maintenance: (identity) =>
      startMaintenance({
        host,
        port,
        identity,
        log,
        // machined must know that these callers have no certificate.
        backends: { ...backends, machined: values.maintenance },
      }),
    node: (identity) =>
      startApid({
        host,
        port,
        socket,
        backends,
        identity,
        log,
        nodePort: () => Number(values["node-port"]),
      }),
  });
  for await (const settings of readSettings<ApidSettings>(Deno.stdin.readable, log)) {
    try {
      const result = await listener.set(settings);
      if (result === "opened") log(`${settings.mode} API listening on ${host}:${listener.port}`);
      else log(result === "renewed" ? "identity renewed" : "maintenance API closed");
    } catch (error) {
      // Without an API, only a restart of the process can help.
      if (listener.port === undefined) throw error;
      log(`cannot renew the identity, still using the previous one: ${messageOf(error)}`);
    }
  }
  await listener.close();
  await router.close();
}

/** Prefix of the lines that belong to routerd's log. */
const ROUTERD_PREFIX = "routerd: ";

function log(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(`${line}\n`));
}

/** Functions that start the API of a configured node and that of maintenance mode. */
export type StartApi = Readonly<
  Record<"node" | "maintenance", (identity: Identity) => Promise<Apid>>
>;

/** Serves one API at a time, since both use the same port. */
export class ApiListener {
  #open: { readonly mode: ApidSettings["mode"]; readonly api: Apid } | undefined;

  constructor(readonly start: StartApi) {}

  /**
   * Replaces the open API by that of `settings.mode`. If it is open already, only renews its
   * identity.
   */
  async set(settings: ApidSettings): Promise<"opened" | "renewed" | "closed"> {
    if (settings.mode !== "closed" && settings.mode === this.#open?.mode) {
      this.#open.api.renew(settings.identity);
      return "renewed";
    }
    await this.close();
    if (settings.mode === "closed") return "closed";
    const api = await this.start[settings.mode](settings.identity);
    this.#open = { mode: settings.mode, api };
    return "opened";
  }

  /** The port of the open API. */
  get port(): number | undefined {
    return this.#open?.api.port;
  }

  /** Closes the open API. */
  async close(): Promise<void> {
    const open = this.#open;
    this.#open = undefined;
    await open?.api.close();
  }
}
