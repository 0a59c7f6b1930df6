/**
 * Firmware with Secure Boot that trusts a single key. Debian publishes the private key
 * (`/usr/share/doc/ovmf/README.Debian`), so use it only for tests.
 */
import { join } from "node:path";
import type { SecureBootKey } from "../../mkimage/assets/authenticode.ts";
import { run } from "../../mkimage/tools.ts";
import type { NodeOptions } from "./node.ts";

const CODE = "/usr/share/OVMF/OVMF_CODE_4M.secboot.fd";
const VARIABLES = "/usr/share/OVMF/OVMF_VARS_4M.snakeoil.fd";
const KEY = "/usr/share/ovmf/PkKek-1-snakeoil.key";
const CERTIFICATE = "/usr/share/ovmf/PkKek-1-snakeoil.pem";
const PASSPHRASE = "snakeoil";

/** Returns why this host has no such firmware, or undefined if it has. */
export async function secureFirmwareMissing(): Promise<string | undefined> {
  for (const path of [CODE, VARIABLES, KEY, CERTIFICATE]) {
    if (!await Deno.stat(path).catch(() => undefined)) return `${path} does not exist`;
  }
  return undefined;
}

/** Returns the key that the firmware trusts. */
export async function snakeoilKey(): Promise<SecureBootKey> {
  return {
    // Deno cannot decrypt this key format.
    privateKey: await run("openssl", ["pkey", "-in", KEY, "-passin", `pass:${PASSPHRASE}`]),
    certificate: await Deno.readTextFile(CERTIFICATE),
  };
}

/** Returns the options of a machine with this firmware. Its variables are stored in `directory`. */
export async function secureMachine(
  directory: string,
): Promise<Pick<NodeOptions, "firmware" | "args">> {
  const variables = join(directory, "variables.fd");
  await Deno.copyFile(VARIABLES, variables);
  return {
    firmware: { code: CODE, variables },
    // Only code in system management mode may change the firmware's variables.
    args: ["-machine", "smm=on", "-global", "driver=cfi.pflash01,property=secure,value=on"],
  };
}
