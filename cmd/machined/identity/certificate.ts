/** The API's certificate: issued by this node, or by trustd for workers. */
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import { type Clock, pollPause, SerialQueue } from "$lib/clock/mod.ts";
import {
  createCsr,
  createKey,
  hoursMs,
  inspectCertificate,
  issueServerLeaf,
  isUsable,
  keyMatches,
  OutsideValidityError,
  type PemPair,
  sans,
  selfSignedServer,
  signerOf,
  splitCertificates,
  type UsePeriod,
  usePeriod,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import type { ApidSettings } from "$lib/daemon/mod.ts";
import { CONTROL_PLANE_ORGANIZATIONS, tlsTransport } from "$lib/grpc/mod.ts";
import { type Problem, ProblemError, problemIn } from "$lib/problems/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { SecurityService } from "$proto/security/security_pb.ts";
import type { StateFile, StateVolume } from "../config/state_volume.ts";

/**
 * The issuer of the certificate: this node, if it has the CA key, or else trustd on a control
 * plane.
 */
export type Signer =
  | { readonly kind: "self"; readonly key: string }
  | { readonly kind: "trustd"; readonly token: string };

/** Content of the certificate. A change requires a new certificate. */
export interface IdentityInputs {
  /** The accepted CAs, the one that signs first; empty when only control planes know them. */
  readonly ca: string;
  readonly signer: Signer;
  /** Names and addresses of the node, including `machine.certSANs`. */
  readonly names: readonly string[];
  /** The entries of `names` that have another source than `machine.certSANs`. */
  readonly hosts?: readonly string[];
}

/** A certificate with its key, and the machine CA that signed it. */
export interface SignedIdentity extends PemPair {
  readonly ca: string;
}

/** Requests a certificate for these names from a control plane, and its CA if `ca` is empty. */
export type AskTrustd = (
  request: { readonly ca: string; readonly token: string; readonly names: readonly string[] },
  signal: AbortSignal,
) => Promise<SignedIdentity>;

export const API_CERTIFICATE_LIFETIME_MS = 24 * 3_600_000;
/** The lifetime is long, because clients only compare the fingerprint in maintenance mode. */
const MAINTENANCE_LIFETIME_MS = hoursMs(24 * 365);
/** How often to compare the certificate with the clock, which can jump, and to retry a failure. */
const CHECK_PERIOD_MS = 5_000;
/** Time after which a certificate from a previous CA is replaced. */
const FORMER_CA_MS = 30_000;

/** The certificate of a worker's API with its key, saved on STATE. */
export class SavedCertificate {
  readonly #file: StateFile;

  constructor(volume: StateVolume) {
    this.#file = volume.file("api-certificate.json");
  }

  /** @throws {Error} if there is none */
  async read(): Promise<SignedIdentity> {
    const text = await Deno.readTextFile(this.#file.path);
    try {
      return JSON.parse(text);
    } catch {
      // The error of the parser would quote the key.
      throw new SyntaxError(`Cannot read "${this.#file.path}": it is not JSON`);
    }
  }

  async save({ ca, crt, key }: SignedIdentity): Promise<void> {
    if (this.#file.available) await this.#file.write(JSON.stringify({ ca, crt, key }));
  }
}

export interface ApiIdentityDeps {
  /** Returns the present content of the certificate. Undefined without a configuration. */
  readonly inputs: () => IdentityInputs | undefined;
  readonly clock: Clock;
  readonly lifetimeMs: number;
  readonly askTrustd: AskTrustd;
  readonly saved: Pick<SavedCertificate, "read" | "save">;
  readonly log: (line: string) => void;
}

/** How long trustd can take to use a new configuration of its control plane. */
const TRUSTD_UPDATE_MS = 6_000;
/** Time limit for checking a token. */
const TOKEN_CHECK_MS = 30_000;

/** Issues and renews the API certificate. */
export class ApiIdentity {
  /** The settings of apid, with the certificate. */
  readonly current = new Latest<ApidSettings>();
  readonly #deps: ApiIdentityDeps;
  #fault: string | undefined;
  #problem: Problem | undefined;
  #fingerprint: string | undefined;
  /** The CA and the names of the present certificate. */
  #issuedFor = "";
  #usePeriod: UsePeriod | undefined;
  readonly #queue = new SerialQueue();

  constructor(deps: ApiIdentityDeps) {
    this.#deps = deps;
  }

  /** SHA-256 of the public key, in the format of `talosctl --cert-fingerprint`. */
  get fingerprint(): string | undefined {
    return this.#fingerprint;
  }

  /** Why the certificate could not be issued or renewed, if that failed. */
  get fault(): string | undefined {
    return this.#fault;
  }

  /** The cause of `fault`. */
  get problem(): Problem | undefined {
    return this.#fault === undefined ? undefined : this.#problem;
  }

  /** Whether apid serves the API of maintenance mode. */
  get inMaintenance(): boolean {
    return this.current.value?.mode === "maintenance";
  }

  /**
   * Starts the API of maintenance mode with a self-signed certificate. It contains no names,
   * because the machine may have no address yet. Clients verify its fingerprint.
   */
  async openMaintenance(): Promise<void> {
    const { crt, key } = await selfSignedServer({
      subject: { commonName: "maintenance" },
      now: new Date(this.#deps.clock.now()),
      lifetimeMs: MAINTENANCE_LIFETIME_MS,
    });
    this.#fingerprint = inspectCertificate(crt).fingerprint;
    this.current.set({ mode: "maintenance", identity: { ca: crt, cert: crt, key } });
  }

  /** Ends the API of maintenance mode, even if there is no API certificate yet. */
  closeMaintenance(): void {
    if (!this.inMaintenance) return;
    this.#fingerprint = undefined;
    this.current.set({ mode: "closed" });
  }

  /**
   * Returns an error message if the control planes refuse this new `machine.token` of a worker.
   * Undefined if one accepts it, or if none responds.
   */
  async tokenFault(token: string): Promise<string | undefined> {
    const { askTrustd, clock, inputs } = this.#deps;
    const { ca = "", names = [], signer } = inputs() ?? {};
    if (signer?.kind !== "trustd" || signer.token === token) return undefined;
    const ask = () =>
      askTrustd({ ca, token, names }, AbortSignal.timeout(TOKEN_CHECK_MS))
        .then(() => undefined, (error) => error instanceof TokenError ? error.message : undefined);
    if (await ask() === undefined) return undefined;
    await clock.sleep(TRUSTD_UPDATE_MS);
    const fault = await ask();
    return fault && `machine.token: change it on the control planes first: ${fault}`;
  }

  /** Renews the certificate, and retries after errors, until the signal is aborted. */
  async keep(signal: AbortSignal): Promise<void> {
    const { clock } = this.#deps;
    while (!signal.aborted) {
      const isGood = this.#fault === undefined && this.#usePeriod &&
        isUsable(clock.now(), this.#usePeriod);
      if (!isGood) await this.update(signal);
      await pollPause(clock, CHECK_PERIOD_MS, signal);
    }
  }

  /** Gets a new certificate if one is needed, also from a control plane. Logs errors. */
  async update(signal: AbortSignal): Promise<void> {
    try {
      await this.#inTurn(signal);
      this.#fault = undefined;
    } catch (error) {
      this.#report(error);
    }
  }

  /** Calls `#refresh` after the earlier calls have ended, so that the newest inputs win. */
  #inTurn(signal: AbortSignal | undefined): Promise<void> {
    return this.#queue.run(() => this.#refresh(signal));
  }

  /**
   * Issues a certificate if there is none, if its inputs have changed, or after half of its
   * lifetime. Leaves it to `keep` if a control plane must sign it or if the clock is wrong, because
   * the boot must not wait for another machine or for timed.
   *
   * @throws {Error} if the CA or its key is invalid
   */
  async refresh(): Promise<void> {
    try {
      if (this.#deps.inputs()?.signer.kind === "trustd") return;
      await this.#inTurn(undefined);
      this.#fault = undefined;
    } catch (error) {
      if (!(error instanceof OutsideValidityError)) throw error;
      this.#report(error);
    }
  }

  /** Logs an error, unless it is the same as the last one. */
  #report(error: unknown): void {
    const reason = messageOf(error);
    const state = this.current.value?.mode === "node"
      ? "API certificate not renewed"
      : "no API certificate yet";
    if (reason !== this.#fault) this.#deps.log(`${state}, trying again: ${reason}`);
    this.#fault = reason;
    this.#problem = problemIn(error) ??
      { code: "certificate.notIssued", subject: "", detail: reason };
  }

  async #refresh(signal: AbortSignal | undefined): Promise<void> {
    const inputs = this.#deps.inputs();
    if (!inputs || (inputs.signer.kind === "trustd" && !signal)) return;
    const nowMs = this.#deps.clock.now();
    const names = [...new Set(inputs.names)].toSorted();
    const issuedFor = `${inputs.ca} ${names.join(" ")} ${inputs.hosts?.toSorted()}`;
    const isCurrent = issuedFor === this.#issuedFor;
    if (isCurrent && this.#usePeriod && isUsable(nowMs, this.#usePeriod)) return;
    const { ca, crt, key } = await this.#issue(inputs, names, signal);
    const certificate = inspectCertificate(crt);
    this.#fingerprint = certificate.fingerprint;
    this.#issuedFor = issuedFor;
    const period = usePeriod(certificate, new Date(nowMs));
    // When the CA of a control plane changes, its trustd signs with the previous one for some
    // seconds.
    const isOfSigningCa = inputs.ca === "" ||
      await signerOf(crt, splitCertificates(inputs.ca)[0] ?? "") !== undefined;
    this.#usePeriod = isOfSigningCa ? period : { ...period, renewAtMs: nowMs + FORMER_CA_MS };
    this.current.set({ mode: "node", identity: { ca, cert: crt, key, hosts: inputs.hosts } });
    this.#deps.log(
      `API certificate issued for ${
        names.join(", ")
      }, valid until ${certificate.notAfter.toISOString()}`,
    );
  }

  async #issue(
    { ca, signer }: IdentityInputs,
    names: readonly string[],
    signal: AbortSignal | undefined,
  ): Promise<SignedIdentity> {
    const { askTrustd, clock, lifetimeMs, saved, log } = this.#deps;
    if (signer.kind === "trustd") {
      const never = new AbortController().signal;
      try {
        const request = { ca, token: signer.token, names };
        const identity = await askTrustd(request, signal ?? never);
        await saved.save(identity).catch((error) =>
          log(`Cannot save the API certificate: ${messageOf(error)}`)
        );
        return identity;
      } catch (error) {
        if (this.current.value?.mode !== "node") await this.#useSaved(ca).catch(() => {});
        throw error;
      }
    }
    const leaf = await issueServerLeaf({
      ca: { crt: ca, key: signer.key },
      // The organizations prove to clients and to other nodes that this is a control plane.
      subject: { commonName: names[0] ?? "node", organization: CONTROL_PLANE_ORGANIZATIONS },
      sans: sans(names),
      now: new Date(clock.now()),
      lifetimeMs,
    });
    return { ...leaf, ca };
  }

  /**
   * Uses the certificate from before the reboot until a control plane signs a new one. Otherwise, a
   * worker that the control planes refuse would have no API through which to correct its
   * configuration.
   *
   * @throws {Error} if there is none, or if it is no longer valid
   */
  async #useSaved(known: string): Promise<void> {
    const { clock, saved, log } = this.#deps;
    const { crt, key, ...identity } = await saved.read();
    const ca = known || identity.ca;
    await verifyCertificate({ crt, ca, now: new Date(clock.now()), usage: "serverAuth" });
    const { fingerprint, notAfter } = inspectCertificate(crt);
    this.#fingerprint = fingerprint;
    const hosts = this.#deps.inputs()?.hosts;
    this.current.set({ mode: "node", identity: { ca, cert: crt, key, hosts } });
    log(`API certificate from before the reboot is used, valid until ${notAfter.toISOString()}`);
  }
}

export interface TrustdAddress {
  readonly host: string;
  readonly port: number;
}

export interface TrustRequest {
  /** The trustd addresses of the control planes, in the order of the attempts. */
  readonly endpoints: readonly TrustdAddress[];
  /**
   * The machine CA, which must have signed the certificate of trustd and the new one. Can be empty.
   */
  readonly ca: string;
  /**
   * The Kubernetes CA. Without a machine CA it verifies trustd, which then returns the machine CA.
   */
  readonly clusterCa: string;
  readonly token: string;
  readonly names: readonly string[];
  readonly now: () => Date;
}

/**
 * The token is missing, or a control plane has refused it and no other one has signed the
 * certificate.
 */
export class TokenError extends Error {
  override readonly name = "TokenError";
}

const DIAL_MS = 4_000;
const CALL_MS = 10_000;

/**
 * Creates a key, and requests a certificate for it from the first trustd that responds. The token
 * is only sent to servers with a certificate of these CAs.
 *
 * @throws {Error} with the error of each trustd; a `TokenError` if the token is wrong
 */
export async function askTrustd(
  request: TrustRequest,
  signal: AbortSignal,
): Promise<SignedIdentity> {
  const { endpoints, names, ca, clusterCa, token } = request;
  if (ca === "" && clusterCa === "") throw new Error(missing("machine.ca.crt"));
  if (token === "") {
    const detail = missing("machine.token");
    throw new TokenError(detail, {
      cause: new ProblemError({ code: "trustd.tokenRejected", subject: "", detail }),
    });
  }
  const key = await createKey("ecdsa-p256");
  const commonName = names.find((name) => /[a-z]/i.test(name) && name !== "localhost") ?? "node";
  const subject = { commonName: commonName.slice(0, 64) };
  const csr = await createCsr({ key, subject, sans: sans(names) });
  const reasons: string[] = [];
  let isTokenRefused = false;
  let isUnreachable = true;
  let isUntrusted = false;
  for (const endpoint of endpoints) {
    try {
      return { ...await requestSignature(endpoint, csr, key, request, signal), key };
    } catch (error) {
      signal.throwIfAborted();
      isTokenRefused ||= error instanceof ConnectError && error.code === Code.Unauthenticated;
      reasons.push(`${endpoint.host}: ${reasonOf(error, request.now())}`);
      isUntrusted ||= UNTRUSTED.test(messageOf(error)) || WRONG_NAME.test(messageOf(error));
      isUnreachable &&= UNREACHABLE.test(messageOf(error));
    }
  }
  const why = reasons.join("; ") || "no control plane is known";
  const detail = `Cannot get a certificate from the control plane: ${why}`;
  if (isUnreachable) throw new ProblemError({ code: "trustd.unreachable", subject: "", detail });
  if (!isTokenRefused && !isUntrusted) throw new Error(detail);
  const code = isTokenRefused ? "trustd.tokenRejected" : "trustd.untrusted";
  const cause = new ProblemError({ code, subject: "", detail });
  throw isTokenRefused ? new TokenError(detail, { cause }) : new Error(detail, { cause });
}

function missing(field: string): string {
  return `Cannot ask the control plane for a certificate: ${field} is not set; take it from the ` +
    "configuration of a control plane, and leave machine.ca.key empty";
}

/** Asks one trustd to sign the request `csr` for `key`, and verifies the certificate. */
async function requestSignature(
  { host, port }: TrustdAddress,
  csr: string,
  key: string,
  { ca: known, clusterCa, token, now }: TrustRequest,
  signal: AbortSignal,
): Promise<{ crt: string; ca: string }> {
  const anchor = known || clusterCa;
  const transport = tlsTransport({ host, port, ca: anchor, dialMs: DIAL_MS, timeoutMs: CALL_MS });
  try {
    const client = createClient(SecurityService, transport);
    const request = { csr: new TextEncoder().encode(csr) };
    const answer = await client.certificate(request, { headers: { token }, signal });
    const crt = new TextDecoder().decode(answer.crt);
    const ca = known || new TextDecoder().decode(answer.ca);
    await verifyCertificate({ crt, ca, now: now(), usage: "serverAuth" });
    if (!keyMatches(crt, key)) throw new Error("it signed the certificate for another key");
    return { crt, ca };
  } finally {
    transport.close();
  }
}

/**
 * Errors of a connection to a host that does not exist, does not respond or is not a control plane.
 */
const UNREACHABLE =
  /ECONN(REFUSED|RESET)|E(HOST|NET)UNREACH|getaddrinfo|no connection|closed the|connection broke/;

const WRONG_NAME = /altnames/;
const UNTRUSTED = /self.signed|issuer|unable to (get|verify)|signature/i;

/**
 * Returns the text of an error. Names the settings that cause most errors of the verification. The
 * runtime reports an expired certificate like one of another CA, so the date of this machine is
 * shown, too.
 */
function reasonOf(error: unknown, now: Date): string {
  const reason = messageOf(error);
  if (WRONG_NAME.test(reason)) {
    return `${reason} (add it to machine.certSANs of the control planes)`;
  }
  return UNTRUSTED.test(reason)
    ? `${reason} (check that machine.ca of this machine, or cluster.ca if that is empty, is the one of ` +
      `its control plane, and that today is ${now.toISOString().slice(0, 10)})`
    : reason;
}
