/**
 * Seals a secret with a TPM 2.0: only the same TPM returns it, and only while some of its platform
 * configuration registers (PCRs) have the same values. Nothing is stored in the TPM. The numbers
 * and structures are those of the TPM 2.0 Library Specification, parts 2 and 3.
 *
 * @module
 */
import { Buffer } from "node:buffer";

/** Sends a command to a TPM and returns its response. */
export type Tpm = (command: Uint8Array) => Promise<Uint8Array>;

/** A sealed secret. It may be stored in the open. */
export interface Sealed {
  /** TPM2B_PRIVATE and TPM2B_PUBLIC, in base64. */
  readonly blob: string;
  readonly pcrs: readonly number[];
}

const COMMANDS = {
  CreatePrimary: 0x131,
  Create: 0x153,
  Load: 0x157,
  Unseal: 0x15e,
  FlushContext: 0x165,
  StartAuthSession: 0x176,
  PCR_Read: 0x17e,
  PolicyPCR: 0x17f,
  PolicyGetDigest: 0x189,
} as const;
const TAG = { noSessions: 0x8001, sessions: 0x8002 } as const;
const HANDLE = { owner: 0x40000001, none: 0x40000007, password: 0x40000009 } as const;
const ALGORITHM = { aes: 6, keyedHash: 8, sha256: 0xb, none: 0x10, ecc: 0x23, cfb: 0x43 } as const;
const NIST_P256 = 3;
const SESSION = { policy: 1, trial: 3, stays: 1 } as const;
/** fixedTPM, fixedParent and noDA. Without userWithAuth, only the policy gives access. */
const SEALED_ATTRIBUTES = 0x412;
/**
 * The attributes of a sealed object, plus sensitiveDataOrigin, userWithAuth, restricted and
 * decrypt.
 */
const PARENT_ATTRIBUTES = 0x30472;
const HEADER_BYTES = 10;

/** TPM_RC_YIELDED, TPM_RC_TESTING and TPM_RC_RETRY ask for the same command again. */
const TRY_AGAIN = [0x908, 0x90a, 0x922];
const RETRY = { times: 50, ms: 100 } as const;
/** The response codes that users can act on, without the number of their parameter. */
const REASONS: Readonly<Record<number, string>> = {
  0x08e: "the TPM has an owner password; clear the TPM in the firmware settings",
  0x09d: "the Secure Boot or firmware state has changed since the key was sealed",
  0x09f: "the key was sealed by another TPM, or this TPM has been cleared",
  0x0a2: "the TPM has an owner password; clear the TPM in the firmware settings",
};

const u16 = (value: number) => Uint8Array.of(value >> 8, value);
const u32 = (value: number) => Uint8Array.of(value >> 24, value >> 16, value >> 8, value);

/** Returns a TPM2B structure: the parts after their total length. */
function sized(...parts: Uint8Array[]): Uint8Array {
  const bytes = Buffer.concat(parts);
  return Buffer.concat([u16(bytes.length), bytes]);
}

/** Returns a TPML_PCR_SELECTION in the bank for SHA-256. */
function selection(pcrs: readonly number[]): Uint8Array {
  const bits = pcrs.reduce((all, pcr) => all | 1 << pcr, 0);
  const bitmap = Uint8Array.of(3, bits, bits >> 8, bits >> 16);
  return Buffer.concat([u32(1), u16(ALGORITHM.sha256), bitmap]);
}

/** Runs a command. `session` authorizes its first handle. Returns the response after its header. */
async function run(
  tpm: Tpm,
  name: keyof typeof COMMANDS,
  { handles = [], session }: { readonly handles?: readonly number[]; readonly session?: number },
  ...parameters: Uint8Array[]
): Promise<Buffer> {
  const authorization = session === undefined
    ? []
    : [u32(9), u32(session), sized(), Uint8Array.of(SESSION.stays), sized()];
  const body = Buffer.concat([...handles.map(u32), ...authorization, ...parameters]);
  const tag = u16(session === undefined ? TAG.noSessions : TAG.sessions);
  const command = Buffer.concat([tag, u32(HEADER_BYTES + body.length), u32(COMMANDS[name]), body]);
  for (let attempt = 0;; attempt++) {
    const response = Buffer.from(await tpm(command));
    const code = response.readUInt32BE(6);
    if (code === 0) return response.subarray(HEADER_BYTES);
    if (!TRY_AGAIN.includes(code) || attempt >= RETRY.times) {
      const reason = REASONS[code & 0xbf];
      throw new Error(reason ?? `TPM2_${name} failed with code 0x${code.toString(16)}`);
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY.ms));
  }
}

/** Returns the handle at the start of a response, which is freed when it is disposed. */
function handleIn(tpm: Tpm, response: Buffer): AsyncDisposable & { readonly handle: number } {
  const handle = response.readUInt32BE(0);
  return {
    handle,
    async [Symbol.asyncDispose]() {
      // This must not hide an earlier error. The kernel frees the handle at the latest.
      await run(tpm, "FlushContext", {}, u32(handle)).catch(() => {});
    },
  };
}

/** The last parameters of both commands that create objects: no outsideInfo, no creationPCR. */
const NO_CREATION_DATA = [sized(), u32(0)];

/** Derives the storage root key. A TPM returns the same one until it is cleared. */
async function parentKey(tpm: Tpm) {
  const { ecc, sha256, aes, cfb, none } = ALGORITHM;
  const template = sized(
    ...[u16(ecc), u16(sha256), u32(PARENT_ATTRIBUTES), sized()],
    ...[aes, 128, cfb, none, NIST_P256, none].map(u16),
    ...[sized(), sized()],
  );
  const owner = { handles: [HANDLE.owner], session: HANDLE.password };
  const parameters = [sized(sized(), sized()), template, ...NO_CREATION_DATA];
  return handleIn(tpm, await run(tpm, "CreatePrimary", owner, ...parameters));
}

async function startSession(tpm: Tpm, type: number) {
  const nonce = sized(crypto.getRandomValues(new Uint8Array(32)));
  const algorithms = [u16(ALGORITHM.none), u16(ALGORITHM.sha256)];
  const parameters = [nonce, sized(), Uint8Array.of(type), ...algorithms];
  const handles = [HANDLE.none, HANDLE.none];
  return handleIn(tpm, await run(tpm, "StartAuthSession", { handles }, ...parameters));
}

/** Adds the present values of the registers to the policy of a session. */
async function addPcrs(tpm: Tpm, session: number, pcrs: readonly number[]): Promise<void> {
  await run(tpm, "PolicyPCR", { handles: [session] }, sized(), selection(pcrs));
}

/**
 * Checks that the TPM has these registers. A policy silently leaves out the registers of a disabled
 * bank, and would bind to nothing.
 */
async function checkBank(tpm: Tpm, pcrs: readonly number[]): Promise<void> {
  const wanted = selection(pcrs);
  const read = (await run(tpm, "PCR_Read", {}, wanted)).subarray(4, 4 + wanted.length);
  if (pcrs.length === 0 || read.equals(wanted)) return;
  throw new Error("the TPM has no SHA-256 PCR bank; enable it in the firmware settings");
}

/**
 * Seals up to 128 bytes to the present values of at most eight registers.
 * @throws {Error} with the cause
 */
export async function seal(tpm: Tpm, secret: Uint8Array, pcrs: readonly number[]): Promise<Sealed> {
  await checkBank(tpm, pcrs);
  await using trial = await startSession(tpm, SESSION.trial);
  await addPcrs(tpm, trial.handle, pcrs);
  const policy = await run(tpm, "PolicyGetDigest", { handles: [trial.handle] });
  const { keyedHash, sha256, none } = ALGORITHM;
  const template = [u16(keyedHash), u16(sha256), u32(SEALED_ATTRIBUTES), policy, u16(none)];
  await using parent = await parentKey(tpm);
  const created = (await run(
    tpm,
    "Create",
    { handles: [parent.handle], session: HANDLE.password },
    ...[sized(sized(), sized(secret)), sized(...template, sized()), ...NO_CREATION_DATA],
  )).subarray(4);
  const publicAt = 2 + created.readUInt16BE(0);
  const end = publicAt + 2 + created.readUInt16BE(publicAt);
  return { blob: created.toString("base64", 0, end), pcrs };
}

/** Returns a sealed secret. @throws {Error} with the cause */
export async function unseal(tpm: Tpm, { blob, pcrs }: Sealed): Promise<Uint8Array> {
  await using parent = await parentKey(tpm);
  const inParent = { handles: [parent.handle], session: HANDLE.password };
  await using item = handleIn(tpm, await run(tpm, "Load", inParent, Uint8Array.fromBase64(blob)));
  await using policy = await startSession(tpm, SESSION.policy);
  await addPcrs(tpm, policy.handle, pcrs);
  const response = await run(tpm, "Unseal", { handles: [item.handle], session: policy.handle });
  return Uint8Array.from(response.subarray(6, 6 + response.readUInt16BE(4)));
}

/** The largest response that the kernel passes on. */
const RESPONSE_BYTES = 4096;

/** Returns the TPM behind a device or a socket, which takes one command at a time. */
export function tpmOn(stream: Pick<Deno.FsFile, "read" | "write">): Tpm {
  return async (command) => {
    await stream.write(command);
    const response = new Uint8Array(RESPONSE_BYTES);
    const length = await stream.read(response) ?? 0;
    if (length < HEADER_BYTES) throw new Error("the TPM did not respond");
    return response.subarray(0, length);
  };
}
