import type { Socket } from "node:net";
import { parseArgs } from "node:util";
import { type Clock, systemClock } from "$lib/clock/mod.ts";
import { readSettings, type TrustdSettings } from "$lib/daemon/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import {
  acceptRequest,
  allInterfaces,
  answerStatus,
  CallRegistry,
  dispatch,
  type GrpcServer,
  type Identity,
  markAuthenticated,
  type OnStream,
  ServedMethods,
  serveStreams,
} from "$lib/grpc/mod.ts";
import { revokePermissions } from "$lib/role/mod.ts";
import { TRUST_EXCHANGE, TRUSTD_PORT } from "$lib/role/paths.ts";
import { limitedLog, messageOf } from "$lib/text/mod.ts";
import { SecurityService } from "$proto/security/security_pb.ts";
import { AccessControl } from "./access.ts";
import { PkiFiles, securityApi } from "./security_api.ts";

/**
 * Runs trustd until stdin ends or it is idle. It reads settings from stdin and signs certificates
 * for nodes that know the token.
 */
export async function main(args: string[]): Promise<void> {
  const { values } = parseArgs({
    args,
    options: {
      host: { type: "string", default: allInterfaces() },
      port: { type: "string", default: String(TRUSTD_PORT) },
      exchange: { type: "string", default: TRUST_EXCHANGE },
    },
  });
  await revokePermissions(Deno.permissions, ["run", "ffi", "sys", "env"]);
  const { host, exchange } = values;
  const port = Number(values.port);
  const onIdle = () => Deno.exit(0);
  const trustd = new Trustd({ host, port, exchange, clock: systemClock, log, onIdle });
  for await (const settings of readSettings<TrustdSettings>(Deno.stdin.readable, log)) {
    try {
      await trustd.configure(settings);
    } catch (error) {
      // trustd cannot listen. machined restarts it.
      if (trustd.port === undefined) throw error;
      log(messageOf(error));
    }
  }
  await trustd.close();
}

function log(line: string): void {
  Deno.stderr.writeSync(new TextEncoder().encode(`${line}\n`));
}

export interface TrustdOptions {
  readonly host: string;
  readonly port: number;
  /** The directory for files that nodes exchange. */
  readonly exchange: string;
  readonly clock: Pick<Clock, "now" | "monotonic">;
  readonly log: (line: string) => void;
  /** Called after `activation.idleMs` without clients or new settings, if no connection is open. */
  readonly onIdle?: () => void;
}

/** Nodes send one request and wait for the answer, so few connections and streams are enough. */
const LIMITS = {
  maxConnections: 256,
  maxHandshakes: 256,
  anonymousInputBytes: 24 << 10,
  anonymousOutputBytes: 16 << 10,
  handshakeMs: 10_000,
  firstCallMs: 10_000,
  idleMs: 60_000,
  maxStreams: 8,
  waitingBytes: 16 << 20,
} as const;
const MESSAGE_BYTES = 128 * 1024;
const DEADLINES = { unaryMs: 15_000, imagePullMs: 15_000, maxMs: 15_000 } as const;

/** The addresses that machined's health checks come from. */
const HEALTH_CHECKERS: readonly (string | undefined)[] = ["127.0.0.1", "::ffff:127.0.0.1"];
/** How soon trustd tries again to exit if a connection is still open. */
const IDLE_RECHECK_MS = 500;

/** Signs certificates for nodes that know the token, always with the latest settings. */
export class Trustd {
  #settings: TrustdSettings | undefined;
  #server: GrpcServer | undefined;
  #activeMs = 0;
  #idleTimer: ReturnType<typeof setTimeout> | undefined;
  readonly #registry = new CallRegistry({ maxCalls: 256, stallMs: 5_000 });

  constructor(readonly options: TrustdOptions) {}

  /** The port it listens on; undefined before the first settings. */
  get port(): number | undefined {
    return this.#server?.port;
  }

  /** Applies new settings. Starts listening with the first ones. */
  async configure(settings: TrustdSettings): Promise<void> {
    const before = this.#settings?.certificate;
    this.#settings = settings;
    this.#noteActivity();
    const { ca, certificate: { crt, key } } = settings;
    if (this.#server && before?.crt === crt) return;
    await this.#useIdentity({ ca: ca.crt, cert: crt, key: tlsKey(key) });
  }

  /** Ends all calls and stops listening. */
  async close(): Promise<void> {
    clearTimeout(this.#idleTimer);
    this.#registry.close();
    await this.#server?.close();
    this.#server = undefined;
  }

  #noteActivity(): void {
    this.#activeMs = this.options.clock.monotonic();
  }

  /** Calls `onIdle` once nothing has happened for `idleMs` and no connection is open. */
  #watchIdle(idleMs: number): void {
    const leftMs = this.#activeMs + idleMs - this.options.clock.monotonic();
    if (leftMs <= 0 && this.#server?.connections() === 0) return this.options.onIdle?.();
    this.#idleTimer = setTimeout(() => this.#watchIdle(idleMs), Math.max(leftMs, IDLE_RECHECK_MS));
  }

  async #useIdentity(identity: Identity): Promise<void> {
    if (this.#server) return this.#server.renew(identity);
    const { host, port, log } = this.options;
    const refused = limitedLog(log);
    const activation = this.#settings?.activation;
    this.#server = await serveStreams({
      listen: activation ? { fd: activation.fd } : { host, port },
      tls: { identity },
      onStream: this.#handler(),
      // Bare connections count too, or a load balancer's probes would restart trustd all the time.
      onAccept: ({ remoteAddress }) => {
        if (!HEALTH_CHECKERS.includes(remoteAddress)) this.#noteActivity();
      },
      onRefused: (peer, reason) => refused(`refused ${peer}: ${reason}`),
      limits: LIMITS,
    });
    log(`listening on ${host}:${this.#server.port}`);
    if (activation) this.#watchIdle(activation.idleMs);
  }

  #handler(): OnStream {
    const { clock, exchange, log } = this.options;
    const refused = limitedLog(log);
    const settings = (): TrustdSettings => this.#settings!;
    const access = new AccessControl({
      token: () => settings().token,
      nowMs: () => clock.monotonic(),
    });
    const files = new PkiFiles({ given: () => settings().files, exchange });
    const api = securityApi({
      settings,
      files,
      now: () => new Date(clock.now()),
      log,
    });
    const answer = dispatch({
      methods: new ServedMethods((router) => router.service(SecurityService, api)),
      registry: this.#registry,
      deadlines: DEADLINES,
      messageBytes: MESSAGE_BYTES,
      onError: (path, error) => log(`${path} failed: ${error}`),
    });
    return (stream, headers) => {
      // Refused calls count too, so the rate limits have recovered by the time trustd exits.
      this.#noteActivity();
      const peer = (stream.session.socket as Socket).remoteAddress ?? "unknown";
      const refusal = access.refusal(peer, headers["token"]);
      if (refusal === undefined) {
        markAuthenticated(stream);
        return answer(stream, headers);
      }
      if (!acceptRequest(stream, headers)) return;
      if (!refusal.isOverLimit) refused(`refused ${peer}: ${refusal.message}`);
      answerStatus(stream, refusal);
    };
  }
}
