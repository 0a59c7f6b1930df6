/** The API's certificate: issued by this node, or by trustd for workers. */
import { type Clock, pollPause, SerialQueue } from "$lib/clock/mod.ts";
import {
  hoursMs,
  inspectCertificate,
  issueLeaf,
  issueServerLeaf,
  isUsable,
  OutsideValidityError,
  sans,
  selfSignedServer,
  signerOf,
  splitCertificates,
  type UsePeriod,
  usePeriod,
  verifyCertificate,
} from "$lib/pki/mod.ts";
import type { ApidIdentity, ApidSettings } from "$lib/daemon/mod.ts";
import { CONTROL_PLANE_ORGANIZATIONS } from "$lib/grpc/mod.ts";
import { type Problem, problemIn } from "$lib/problems/mod.ts";
import { MAINTENANCE_NAME } from "$lib/role/maintenance.ts";
import { Latest } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { StateFile, StateVolume } from "../config/state_volume.ts";
import { type SignedIdentity, TokenError } from "./ask_trustd.ts";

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
      throw new SyntaxError(`Cannot read "${this.#file.path}": the file is not valid JSON`);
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
      subject: { commonName: MAINTENANCE_NAME },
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
    return fault && `machine.token: change the token on the control plane nodes first (${fault})`;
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
    const client = await this.#issueClientCertificate(inputs);
    const certificate = inspectCertificate(crt);
    this.#fingerprint = certificate.fingerprint;
    this.#issuedFor = issuedFor;
    // Talos doesn't backdate certificates, so a new one can start slightly in the future. Its
    // replacement would, too.
    const notBefore = new Date(Math.min(certificate.notBefore.getTime(), nowMs));
    const period = usePeriod({ notBefore, notAfter: certificate.notAfter }, new Date(nowMs));
    // When the CA of a control plane changes, its trustd signs with the previous one for some
    // seconds.
    const isOfSigningCa = inputs.ca === "" ||
      await signerOf(crt, splitCertificates(inputs.ca)[0] ?? "") !== undefined;
    this.#usePeriod = isOfSigningCa ? period : { ...period, renewAtMs: nowMs + FORMER_CA_MS };
    this.current.set({
      mode: "node",
      identity: { ca, cert: crt, key, client, hosts: inputs.hosts },
    });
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
   * Issues the certificate with which a control plane forwards calls. Talos rejects the server
   * certificate for that, because it requires client authentication to be the only usage.
   */
  async #issueClientCertificate({ ca, signer }: IdentityInputs): Promise<ApidIdentity["client"]> {
    if (signer.kind !== "self") return undefined;
    const { crt, key } = await issueLeaf({
      ca: { crt: ca, key: signer.key },
      kind: "ecdsa-p256",
      subject: { commonName: "apid", organization: ["os:impersonator"] },
      usages: ["clientAuth"],
      now: new Date(this.#deps.clock.now()),
      lifetimeMs: this.#deps.lifetimeMs,
    });
    return { cert: crt, key };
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
    log(
      `reusing the API certificate from before the reboot, valid until ${notAfter.toISOString()}`,
    );
  }
}
