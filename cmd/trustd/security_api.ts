import { Code, ConnectError, type ServiceImpl } from "@connectrpc/connect";
import { isIP } from "node:net";
import { isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import type { ReservedNames, TrustdSettings } from "$lib/daemon/mod.ts";
import {
  covers,
  type CsrInfo,
  decodePem,
  inspectCertificate,
  readCsr,
  requestedSans,
  type Sans,
  sans,
  signCsr,
  type Subject,
} from "$lib/pki/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { SecurityService } from "$proto/security/security_pb.ts";

/** `settings` is a function so that each call sees the latest values. */
export interface SecurityDeps {
  readonly settings: () => TrustdSettings;
  readonly files: PkiFiles;
  readonly now: () => Date;
  readonly log: (line: string) => void;
}

/** Implements securityapi.SecurityService. Callers have already presented the token. */
export function securityApi(deps: SecurityDeps): ServiceImpl<typeof SecurityService> {
  const { settings, files, now, log } = deps;
  return {
    async certificate({ csr }) {
      const pem = new TextDecoder().decode(csr);
      const { ca, acceptedCas, lifetimeMs, reserved } = settings();
      const { subject, sans, withheld } = grantOf(await readRequest(pem), reserved);
      // Server authentication only: a client certificate would let one node control all others.
      const issuance = { ca, usages: ["serverAuth"], now: now(), lifetimeMs } as const;
      const crt = await signCsr({ ...issuance, csr: pem, subject, sans });
      const { notAfter } = inspectCertificate(crt);
      log(
        `signed certificate for ${[...sans.ips, ...sans.dns].join(", ")}, valid until ` +
          `${notAfter.toISOString()}` +
          (withheld.length === 0 ? "" : `; omitted reserved names: ${withheld.join(", ")}`),
      );
      const text = new TextEncoder();
      return { ca: text.encode(acceptedCas), crt: text.encode(crt) };
    },
    readFile: async ({ path }) => ({ data: await files.read(path) }),
    async writeFile({ path, data }) {
      await files.write(path, data);
      log(`stored ${path}`);
      return {};
    },
  };
}

async function readRequest(pem: string): Promise<CsrInfo> {
  try {
    return await readCsr(pem);
  } catch (cause) {
    const reason = messageOf(cause);
    throw new ConnectError(reason, Code.InvalidArgument, undefined, undefined, cause);
  }
}

/** The names that go into a certificate. */
export interface Grant {
  readonly subject: Subject;
  readonly sans: Sans;
  /** Requested names that were left out because they are reserved. */
  readonly withheld: readonly string[];
}

const MAX_NAMES = 64;
/** The longest common name that X.509 allows. */
const MAX_COMMON_NAME = 64;
/** Any certificate may contain these loopback addresses and names. */
const LOOPBACK: ReadonlySet<string> = new Set(["127.0.0.1", "::1", "localhost"]);

/**
 * Decides what to sign. A request with an organization is rejected, because that field grants
 * permissions. Control plane and service names are left out, because the node could use them for
 * impersonation. The names are checked in exactly the form in which they are signed.
 *
 * @throws {ConnectError} if the request is rejected
 */
function grantOf(requested: Pick<CsrInfo, "subject" | "sans">, reserved: ReservedNames): Grant {
  const [organization] = requested.subject.organization ?? [];
  if (organization !== undefined) {
    throw new ConnectError(
      "Cannot sign request: node certificates cannot have an organization, but the request " +
        `specifies "${shown(organization)}"`,
      Code.PermissionDenied,
    );
  }
  const count = requested.sans.ips.length + requested.sans.dns.length;
  if (count === 0 || count > MAX_NAMES) {
    throw invalid(`expected between 1 and ${MAX_NAMES} names, got ${count}`);
  }
  const wildcard = requested.sans.dns.find((name) => name.includes("*"));
  if (wildcard !== undefined) throw invalid(`the wildcard "${shown(wildcard)}" is not allowed`);
  const { ips, dns } = wellFormed(requested.sans);
  const isReserved = reservedCheck(reserved);
  const granted = {
    ips: ips.filter((ip) => !isReserved(ip)),
    dns: dns.filter((name) => !isReserved(name)),
  };
  const names = [...granted.dns, ...granted.ips];
  if (names.length === 0) {
    throw new ConnectError(
      "Cannot sign request: all requested names are reserved for control plane nodes and Services",
      Code.PermissionDenied,
    );
  }
  return {
    // Some clients treat the common name as a hostname, so it must be one of the granted names.
    subject: { commonName: names.find((name) => name.length <= MAX_COMMON_NAME) ?? "node" },
    sans: granted,
    withheld: [...ips, ...dns].filter(isReserved),
  };
}

function wellFormed(requested: Sans): Sans {
  try {
    return requestedSans(requested);
  } catch (error) {
    throw invalid(messageOf(error));
  }
}

/** A DNS name that ends in a numeric label, which clients may parse as an IPv4 address. */
const NUMERIC = /(?:^|\.)(?:\d+|0x[\da-f]*)$/;

/** Returns a function that tests whether a canonical name is reserved, and so is never signed. */
function reservedCheck(
  { names, domains, networks }: ReservedNames,
): (name: string) => boolean {
  const exact = sans(names);
  const subnets = networks.map(parseCidr);
  return (name) => {
    if (LOOPBACK.has(name)) return false;
    if (covers(exact, name)) return true;
    if (isIP(name)) return subnets.some((subnet) => isInNetwork(name, subnet));
    return NUMERIC.test(name) ||
      domains.some((domain) => `.${name}`.endsWith(`.${domain.toLowerCase()}`));
  };
}

function invalid(why: string): ConnectError {
  return new ConnectError(`Cannot sign request: ${why}`, Code.InvalidArgument);
}

/** Makes a caller's string safe for logs and errors: truncated, and printable ASCII only. */
function shown(text: string): string {
  return text.slice(0, 100).replace(/[^\x20-\x7e]/g, "?");
}

export interface FilesOptions {
  /** Read-only files by path. */
  readonly given: () => Readonly<Record<string, string>>;
  /** The directory through which nodes exchange files. It is the only writable location. */
  readonly exchange: string;
}

const MAX_FILE_BYTES = 64 * 1024;
const MAX_FILES = 64;
/** A plain file name: not a path, not hidden, and with a certificate or public key extension. */
const NAME = /^[a-z0-9][a-z0-9._-]{0,62}\.(crt|pem|pub)$/;
/** PEM blocks that may be shared. */
const PUBLIC: ReadonlySet<string> = new Set(["CERTIFICATE", "PUBLIC KEY", "CERTIFICATE REQUEST"]);

/** The files that nodes may read and write: public PKI material at known paths. */
export class PkiFiles {
  constructor(readonly options: FilesOptions) {}

  /** @throws {ConnectError} PermissionDenied for any other path, or NotFound */
  async read(path: string): Promise<Uint8Array> {
    const given = this.options.given();
    if (Object.hasOwn(given, path)) return new TextEncoder().encode(given[path]);
    const file = this.#exchanged(path, "read");
    try {
      return await Deno.readFile(file);
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
      throw new ConnectError(`Cannot read "${path}": no such file`, Code.NotFound);
    }
  }

  /** Stores certificates or public keys atomically. Refuses anything else. */
  async write(path: string, data: Uint8Array): Promise<void> {
    const file = this.#exchanged(path, "write");
    const fault = contentFault(data);
    if (fault !== undefined) {
      throw new ConnectError(`Cannot write "${path}": ${fault}`, Code.InvalidArgument);
    }
    await Deno.mkdir(this.options.exchange, { recursive: true, mode: 0o700 });
    const files = await Array.fromAsync(Deno.readDir(this.options.exchange));
    const isNew = files.every(({ name }) => !file.endsWith(`/${name}`));
    if (files.length >= MAX_FILES && isNew) {
      throw new ConnectError(
        `Cannot write "${path}": the limit of ${MAX_FILES} files has been reached`,
        Code.ResourceExhausted,
      );
    }
    const draft = `${this.options.exchange}/.${crypto.randomUUID()}`;
    try {
      await Deno.writeFile(draft, data, { mode: 0o600, createNew: true });
      await Deno.rename(draft, file);
    } catch (error) {
      await Deno.remove(draft).catch(() => {});
      throw error;
    }
  }

  /** Returns `path` if it's in the exchange directory. @throws {ConnectError} PermissionDenied */
  #exchanged(path: string, action: "read" | "write"): string {
    const { exchange } = this.options;
    if (path.startsWith(`${exchange}/`) && NAME.test(path.slice(exchange.length + 1))) return path;
    const allowed = action === "read"
      ? "and the cluster's CA certificates can be read"
      : "can be written";
    throw new ConnectError(
      `Cannot ${action} "${shown(path)}": only public PKI files under ${exchange} ${allowed}`,
      Code.PermissionDenied,
    );
  }
}

function contentFault(data: Uint8Array): string | undefined {
  if (data.length > MAX_FILE_BYTES) return `the file is larger than ${MAX_FILE_BYTES / 1024} KiB`;
  try {
    const blocks = decodePem(new TextDecoder("utf-8", { fatal: true }).decode(data));
    const secret = blocks.find(({ label }) => !PUBLIC.has(label));
    if (blocks.length === 0) return "the file is not PEM-encoded";
    return secret === undefined
      ? undefined
      : "the file contains something other than certificates and public keys";
  } catch {
    return "the file is not PEM-encoded";
  }
}
