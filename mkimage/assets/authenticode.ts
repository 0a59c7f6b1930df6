/** Authenticode signatures, which firmware with Secure Boot requires. */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { join } from "node:path";
import { peHeaders } from "$lib/bootloader/efi.ts";
import { ProgramError } from "../tools.ts";

/** A key for Secure Boot and its certificate, both as PEM. */
export interface SecureBootKey {
  readonly privateKey: string;
  readonly certificate: string;
}

/** Firmware ignores the time of a signature. With a fixed one, equal inputs give equal bytes. */
const SIGNING_TIME = "0";

/**
 * Signs an EFI program with osslsigncode. An existing signature is replaced.
 *
 * @throws {TypeError} when the key is not RSA or does not match the certificate
 */
export function signProgram(
  program: Uint8Array<ArrayBuffer>,
  key: SecureBootKey,
): Uint8Array<ArrayBuffer> {
  peHeaders(program, "sign program");
  checkKey(key);
  // Only this user can read the directory.
  const cwd = Deno.makeTempDirSync({ prefix: "mkimage-sign-" });
  try {
    Deno.writeFileSync(join(cwd, "in.efi"), program);
    Deno.writeTextFileSync(join(cwd, "key.pem"), key.privateKey, { mode: 0o600 });
    Deno.writeTextFileSync(join(cwd, "certificate.pem"), key.certificate);
    const args = [
      ...["sign", "-h", "sha256", "-time", SIGNING_TIME, "-key", "key.pem"],
      ...["-certs", "certificate.pem", "-in", "in.efi", "-out", "out.efi"],
    ];
    const { code, stdout, stderr } = new Deno.Command("osslsigncode", { args, cwd }).outputSync();
    if (code === 0) return Deno.readFileSync(join(cwd, "out.efi"));
    const text = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes)).join("");
    throw new ProgramError("osslsigncode", code, text);
  } finally {
    Deno.removeSync(cwd, { recursive: true });
  }
}

/** Returns the SHA-256 of the certificate, in the form that `openssl x509 -fingerprint` prints. */
export function fingerprintOf({ certificate }: SecureBootKey): string {
  return new X509Certificate(certificate).fingerprint256;
}

/** @throws {TypeError} when the key is not RSA or does not match the certificate */
export function checkKey({ privateKey, certificate }: SecureBootKey): void {
  const key = createPrivateKey(privateKey);
  if (key.asymmetricKeyType !== "rsa") {
    throw new TypeError(
      `Cannot sign for Secure Boot: the key type is "${key.asymmetricKeyType}", but it must be RSA`,
    );
  }
  if (!new X509Certificate(certificate).checkPrivateKey(key)) {
    throw new TypeError("Cannot sign for Secure Boot: the key does not match the certificate");
  }
}
