import { Buffer } from "node:buffer";
import { createPrivateKey, createPublicKey, type KeyObject } from "node:crypto";
import { PemCache } from "./pem_cache.ts";

/** Supported types of new keys. RSA is for `--rsa` and 0.8 configurations. */
export type KeyKind = "ed25519" | "ecdsa-p256" | "rsa-4096";

const KEY_LABELS = [
  "ED25519 PRIVATE KEY",
  "EC PRIVATE KEY",
  "RSA PRIVATE KEY",
  "PRIVATE KEY",
] as const;

/** WebCrypto algorithms to generate and use each type. */
const GENERATE = {
  "ed25519": { name: "Ed25519" },
  "ecdsa-p256": { name: "ECDSA", namedCurve: "P-256" },
  "rsa-4096": {
    name: "RSASSA-PKCS1-v1_5",
    modulusLength: 4096,
    publicExponent: new Uint8Array([1, 0, 1]),
    hash: "SHA-256",
  },
} as const;

/** Creates a private key in PEM with the label that Talos uses. */
export async function createKey(kind: KeyKind): Promise<string> {
  const pair = await crypto.subtle.generateKey(GENERATE[kind], true, ["sign", "verify"]);
  if (!("privateKey" in pair)) throw new TypeError(`Cannot create key: "${kind}" is not a pair`);
  const pkcs8 = await crypto.subtle.exportKey("pkcs8", pair.privateKey);
  return keyPem(privateKey(encodePem("PRIVATE KEY", new Uint8Array(pkcs8))));
}

/**
 * Parses the private key in `pem` with any label: `ED25519 PRIVATE KEY` (PKCS #8 with a label
 * that OpenSSL rejects), `EC PRIVATE KEY` with or without parameters, `RSA PRIVATE KEY` or
 * `PRIVATE KEY`.
 * @throws {SyntaxError} when there is none
 */
export function privateKey(pem: string): KeyObject {
  const { label, der } = pemBlock(pem, "private key", KEY_LABELS);
  const type = bodyType(label);
  try {
    return type === "sec1" && !namesCurve(der)
      ? createPrivateKey({ key: p256Pkcs8(der), format: "der", type: "pkcs8" })
      : createPrivateKey({ key: Buffer.from(der), format: "der", type });
  } catch (cause) {
    throw new SyntaxError(`Cannot read private key: the body of "${label}" is not a key`, {
      cause,
    });
  }
}

function bodyType(label: string): "sec1" | "pkcs1" | "pkcs8" {
  if (label === "EC PRIVATE KEY") return "sec1";
  return label === "RSA PRIVATE KEY" ? "pkcs1" : "pkcs8";
}

/** Start of the curve's name in a SEC 1 body: context tag 0 with an object identifier. */
const CURVE_NAME = Buffer.from([0xa0, 0x0a, 0x06, 0x08]);
/** PKCS #8 header for a SEC 1 body: version 0, id-ecPublicKey with prime256v1. */
const P256_ALGORITHM = Buffer.from("020100301306072a8648ce3d020106082a8648ce3d030107", "hex");

/**
 * Whether a SEC 1 body names its curve, which is optional (RFC 5915). A key without one is read as
 * P-256.
 */
function namesCurve(sec1: Uint8Array): boolean {
  return sec1.length > 115 || Buffer.from(sec1).includes(CURVE_NAME);
}

function p256Pkcs8(sec1: Uint8Array): Buffer {
  const octets = Buffer.concat([Buffer.from([0x04, sec1.length]), sec1]);
  const body = Buffer.concat([P256_ALGORITHM, octets]);
  const length = body.length < 128 ? [body.length] : [0x81, body.length];
  return Buffer.concat([Buffer.from([0x30, ...length]), body]);
}

/** Returns `key` in PEM with the label that Talos uses: PKCS #8 for Ed25519, SEC 1 for EC. */
export function keyPem(key: KeyObject): string {
  switch (key.asymmetricKeyType) {
    case "ed25519":
      return encodePem("ED25519 PRIVATE KEY", key.export({ format: "der", type: "pkcs8" }));
    case "ec":
      return encodePem("EC PRIVATE KEY", key.export({ format: "der", type: "sec1" }));
    case "rsa":
      return encodePem("RSA PRIVATE KEY", key.export({ format: "der", type: "pkcs1" }));
    default:
      throw new TypeError(
        `Cannot write private key: type "${key.asymmetricKeyType}" is not supported`,
      );
  }
}

/**
 * Returns `pem` with a key label that node:tls, OpenSSL and BoringSSL accept. Keeps other blocks.
 */
export function tlsKey(pem: string): string {
  return decodePem(pem).map(({ label, der }) =>
    encodePem(label === "ED25519 PRIVATE KEY" ? "PRIVATE KEY" : label, der)
  ).join("");
}

/** Returns the SubjectPublicKeyInfo of a private key in DER. */
export function keySpki(pem: string): Uint8Array {
  return new Uint8Array(createPublicKey(privateKey(pem)).export({ format: "der", type: "spki" }));
}

const publicKeys = new PemCache<string>();

/** Returns the public key in PEM (`PUBLIC KEY`), as Kubernetes requires for service accounts. */
export function publicKeyPem(pem: string): string {
  return publicKeys.get(pem, () => encodePem("PUBLIC KEY", keySpki(pem)));
}

/** A certificate and its private key in PEM. */
export interface PemPair {
  readonly crt: string;
  readonly key: string;
}

/** A PEM block with its decoded bytes. */
export interface PemBlock {
  readonly label: string;
  readonly der: Uint8Array<ArrayBuffer>;
}

const BEGIN = /-----BEGIN ([A-Z0-9][A-Z0-9 ]*)-----[ \t]*\r?\n/g;
const END = /-----END ([A-Z0-9 ]+)-----/g;

/** Encodes a PEM block with 64 columns and a trailing newline. */
export function encodePem(label: string, der: Uint8Array): string {
  const body = Buffer.from(der).toString("base64").match(/.{1,64}/g) ?? [];
  return [`-----BEGIN ${label}-----`, ...body, `-----END ${label}-----`, ""].join("\n");
}

/**
 * Decodes all PEM blocks in `text`. Runs in linear time, because the text may come from untrusted
 * clients.
 * @throws {SyntaxError} on invalid base64 or a wrong END line
 */
export function decodePem(text: string): PemBlock[] {
  const blocks: PemBlock[] = [];
  const begin = new RegExp(BEGIN);
  const end = new RegExp(END);
  for (let first = begin.exec(text); first; first = begin.exec(text)) {
    end.lastIndex = begin.lastIndex;
    const last = end.exec(text);
    if (!last) break;
    const [label = ""] = first.slice(1);
    if (label !== last[1]) {
      throw new SyntaxError(`Cannot read PEM block "${label}": its END line says "${last[1]}"`);
    }
    blocks.push({ label, der: decodeBody(label, text.slice(begin.lastIndex, last.index)) });
    begin.lastIndex = end.lastIndex;
  }
  return blocks;
}

function decodeBody(label: string, body: string): Uint8Array<ArrayBuffer> {
  const base64 = body.replace(/\s/g, "");
  if (!/^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$/.test(base64)) {
    throw new SyntaxError(`Cannot read PEM block "${label}": its body is not base64`);
  }
  return new Uint8Array(Buffer.from(base64, "base64"));
}

/** Returns the first block with one of `labels`. `what` is its name in errors. */
export function pemBlock(text: string, what: string, labels: readonly string[]): PemBlock {
  const blocks = decodePem(text);
  const found = blocks.find(({ label }) => labels.includes(label));
  if (found) return found;
  const have = blocks.map(({ label }) => `"${label}"`).join(", ");
  throw new SyntaxError(
    `Cannot read ${what}: ${have ? `the PEM text contains ${have}` : "no PEM block found"}`,
  );
}

/** WebCrypto algorithms to import a key and to sign with it. */
interface Algorithms {
  readonly key: { name: string; namedCurve?: string; hash?: string };
  readonly signature: { name: string; hash: string } | { name: string };
}

const P256 = { namedCurve: "P-256", hash: "SHA-256" };
const P384 = { namedCurve: "P-384", hash: "SHA-384" };
/** Curves by their names in OpenSSL and in older runtimes. */
const CURVES: Record<string, { namedCurve: string; hash: string }> = {
  prime256v1: P256,
  p256: P256,
  secp384r1: P384,
  p384: P384,
};

function algorithms(key: KeyObject): Algorithms {
  const details = key.asymmetricKeyDetails;
  switch (key.asymmetricKeyType) {
    case "ed25519":
      return { key: { name: "Ed25519" }, signature: { name: "Ed25519" } };
    case "rsa": {
      const name = "RSASSA-PKCS1-v1_5";
      if ((details?.modulusLength ?? 0) < 2048) {
        throw new RangeError(
          `Cannot use key: the RSA key has ${details?.modulusLength} bits, but at least 2048 are ` +
            "required",
        );
      }
      return { key: { name, hash: "SHA-256" }, signature: { name, hash: "SHA-256" } };
    }
    case "ec": {
      const curve = CURVES[details?.namedCurve ?? ""];
      if (!curve) {
        throw new RangeError(`Cannot use key: curve "${details?.namedCurve}" is not supported`);
      }
      return {
        key: { name: "ECDSA", namedCurve: curve.namedCurve },
        signature: { name: "ECDSA", hash: curve.hash },
      };
    }
    default:
      throw new RangeError(`Cannot use key: type "${key.asymmetricKeyType}" is not supported`);
  }
}

/** A WebCrypto key pair and its signing algorithm. */
export interface Signer {
  readonly keys: CryptoKeyPair;
  readonly signature: Algorithms["signature"];
}

/**
 * Imports a PEM private key for signing.
 * @throws {RangeError} when the key is too weak or not supported
 */
export async function signer(pem: string): Promise<Signer> {
  const key = privateKey(pem);
  const use = algorithms(key);
  const pkcs8 = new Uint8Array(key.export({ format: "der", type: "pkcs8" }));
  const spki = new Uint8Array(createPublicKey(key).export({ format: "der", type: "spki" }));
  const { subtle } = crypto;
  return {
    keys: {
      privateKey: await subtle.importKey("pkcs8", pkcs8, use.key, false, ["sign"]),
      publicKey: await subtle.importKey("spki", spki, use.key, true, ["verify"]),
    },
    signature: use.signature,
  };
}

/** Throws when no certificate should be issued for a public key (SPKI, DER). */
export function checkPublicKey(spki: Uint8Array<ArrayBuffer>): void {
  algorithms(createPublicKey({ key: Buffer.from(spki), format: "der", type: "spki" }));
}
