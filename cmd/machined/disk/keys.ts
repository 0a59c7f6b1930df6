/** The passphrases of encrypted volumes: from the configuration, the machine's UUID or its TPM. */
import { isDeepStrictEqual } from "node:util";
import { SECURE_BOOT } from "$lib/bootloader/efi.ts";
import { readEfiVariable } from "$ffi/efi_variable.ts";
import {
  encryptedVolumes,
  type Encryption,
  type EncryptionKey,
  formatPath,
  keyKind,
  type MachineSection,
} from "$lib/config/mod.ts";
import { weak } from "$lib/cosi/mod.ts";
import type { Header, Key } from "$lib/luks/mod.ts";
import { isPlaceholderUuid } from "$lib/platform/mod.ts";
import type { Problem } from "$lib/problems/mod.ts";
import type { ProblemCheck } from "$lib/resources/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { seal, type Sealed, type Tpm, tpmOn, unseal } from "$lib/tpm/mod.ts";
import type { StateVolume } from "../config/state_volume.ts";
import { type ConfigStore, MachineConfigResource } from "../config/store.ts";

export interface KeySources {
  /** Returns the SMBIOS UUID of the machine. */
  readonly machineId: () => Promise<string>;
  readonly openTpm: () => Promise<Tpm & AsyncDisposable>;
  readonly hasSecureBoot: () => boolean;
  /** Returns the secret for `lockToState`. */
  readonly stateSecret: () => Promise<string>;
}

const MACHINE_ID = "/sys/class/dmi/id/product_uuid";
/** Minimum number of different digits in a UUID. One with fewer is easy to guess. */
const MIN_DIGITS = 6;
/** The kernel's resource manager, which only a TPM 2.0 has. */
const TPM_DEVICE = "/dev/tpmrm0";
/**
 * The TPM register to which keys are sealed by default. It records whether Secure Boot is on and
 * which keys it has, but nothing about a release.
 */
const DEFAULT_PCRS = [7];
const TOKEN_TYPE = "node-tpm2";

/** How to get a passphrase from the TPM. It is stored in the header of the volume. */
interface TpmToken extends Sealed {
  readonly type: typeof TOKEN_TYPE;
  readonly lockToState: boolean;
}

/** Returns the sources of this machine. */
export function hostKeys(volume: StateVolume): KeySources {
  return {
    machineId: () =>
      Deno.readTextFile(MACHINE_ID).then(
        (text) => text.trim(),
        ifAbsent("the nodeID key cannot be used: this machine has no UUID; use a static key"),
      ),
    async openTpm() {
      const file = await Deno.open(TPM_DEVICE, { read: true, write: true })
        .catch(ifAbsent("this machine has no TPM 2.0; enable it in the firmware settings"));
      return Object.assign(tpmOn(file), { [Symbol.asyncDispose]: async () => file.close() });
    },
    hasSecureBoot: () => readEfiVariable(SECURE_BOOT)?.[0] === 1,
    async stateSecret() {
      const file = volume.file("volume-secret");
      if (!file.available) {
        throw new Error("lockToState requires a STATE volume; remove lockToState");
      }
      const known = await file.read();
      if (known) return known;
      const secret = randomSecret().toHex();
      await file.write(secret);
      return secret;
    },
  };
}

function ifAbsent(message: string): (cause: unknown) => never {
  return (cause) => {
    throw cause instanceof Deno.errors.NotFound ? new Error(message, { cause }) : cause;
  };
}

function randomSecret(): Uint8Array {
  return crypto.getRandomValues(new Uint8Array(32));
}

async function passphraseOf(
  secret: string,
  { lockToState }: Pick<EncryptionKey, "lockToState">,
  sources: KeySources,
): Promise<Uint8Array> {
  return new TextEncoder().encode(lockToState ? secret + await sources.stateSecret() : secret);
}

function isUnique(id: string): boolean {
  return !isPlaceholderUuid(id) && new Set(id.toLowerCase().match(/[0-9a-f]/g)).size >= MIN_DIGITS;
}

/** @throws {Error} if the machine has no UUID from which to make a new key */
async function requireUniqueId(sources: KeySources): Promise<void> {
  const id = await sources.machineId();
  if (isUnique(id)) return;
  throw new Error(
    `the nodeID key cannot be used: the machine's UUID "${id}" is not unique; ` +
      "use a tpm key, or a static key for any volume except STATE",
  );
}

/** Returns a key that is not in the TPM. */
async function plainKey(key: EncryptionKey, label: string, sources: KeySources): Promise<Key> {
  const secret = key.nodeID ? `${await sources.machineId()}${label}` : key.static?.passphrase ?? "";
  return { slot: key.slot, passphrase: await passphraseOf(secret, key, sources) };
}

/** Returns the keys that may open a volume, and why the TPM does not return its key. */
export async function existingKeys(
  { keys }: Encryption,
  { label, header }: { readonly label: string; readonly header: Header },
  sources: KeySources,
): Promise<{ readonly keys: Key[]; readonly fault: string | undefined }> {
  const found: Key[] = [];
  let fault: string | undefined;
  const usesTpm = keys.some((key) => keyKind(key) === "tpm");
  for (const stored of Object.values(header.metadata.tokens)) {
    if (!usesTpm || stored.type !== TOKEN_TYPE) continue;
    const token = stored as typeof stored & TpmToken;
    try {
      await using tpm = await sources.openTpm();
      const passphrase = await passphraseOf((await unseal(tpm, token)).toHex(), token, sources);
      found.push({ slot: Number(token.keyslots[0]), passphrase, token });
    } catch (error) {
      fault = `the TPM cannot unseal the key: ${messageOf(error)}`;
    }
  }
  for (const key of keys) {
    if (keyKind(key) !== "tpm") found.push(await plainKey(key, label, sources));
  }
  return { keys: found, fault };
}

/** The keys of a volume that exists. */
export interface VolumeKeys {
  /** The keys that `existingKeys()` has returned. */
  readonly keys: readonly Key[];
  /** Returns whether a key opens the volume, which takes a second. */
  readonly opens: (key: Key) => Promise<boolean>;
}

/**
 * Returns the keys that a volume should have. Seals a new one for each key of the TPM that is not
 * among the `existing` ones.
 *
 * @throws {Error} if a new key cannot be made
 */
export async function keysOf(
  { keys }: Encryption,
  label: string,
  sources: KeySources,
  existing?: VolumeKeys,
): Promise<Key[]> {
  const wanted: Key[] = [];
  for (const key of keys) {
    const known = existing?.keys.filter(({ slot }) => slot === key.slot) ?? [];
    if (keyKind(key) === "tpm") {
      const sealed = known.find(({ token }) => token && isSealedAs(token as TpmToken, key));
      wanted.push(sealed ?? await sealedKey(key, sources));
      continue;
    }
    const plain = await plainKey(key, label, sources);
    if (key.nodeID) {
      // An existing key made from a placeholder stays until the user replaces it.
      await requireUniqueId(sources).catch(async (error) => {
        if (!await existing?.opens(plain)) throw error;
      });
    }
    // `syncKeys()` does not test the key that has opened the volume again, if it is the same
    // object.
    wanted.push(known.find((one) => isDeepStrictEqual(one, plain)) ?? plain);
  }
  return wanted;
}

function pcrsOf({ tpm }: EncryptionKey): readonly number[] {
  return tpm?.options?.pcrs ?? DEFAULT_PCRS;
}

function isSealedAs({ pcrs, lockToState }: TpmToken, key: EncryptionKey): boolean {
  return isDeepStrictEqual(pcrs, pcrsOf(key)) && lockToState === (key.lockToState ?? false);
}

async function sealedKey(key: EncryptionKey, sources: KeySources): Promise<Key> {
  const { slot, lockToState = false } = key;
  try {
    if (key.tpm?.checkSecurebootStatusOnEnroll && !sources.hasSecureBoot()) {
      throw new Error("Secure Boot is off; turn it on, or remove checkSecurebootStatusOnEnroll");
    }
    await using tpm = await sources.openTpm();
    const sealed = await seal(tpm, randomSecret(), pcrsOf(key));
    const token: TpmToken = { type: TOKEN_TYPE, ...sealed, lockToState };
    // No data may depend on a key that the TPM has not returned at least once.
    const secret = (await unseal(tpm, sealed)).toHex();
    return { slot, passphrase: await passphraseOf(secret, key, sources), token };
  } catch (cause) {
    throw new Error(`the tpm key cannot be used: ${messageOf(cause)}`, { cause });
  }
}

/** Returns why this machine cannot make a key that `next` has and `running` lacks, or undefined. */
export async function keyFault(
  next: MachineSection,
  running: MachineSection | undefined,
  sources: KeySources,
): Promise<string | undefined> {
  const known = running ? encryptedVolumes(running) : [];
  for (const { name, path, encryption } of encryptedVolumes(next)) {
    const before = known.find((volume) => volume.name === name)?.encryption.keys ?? [];
    try {
      await checkNewKeys(encryption.keys, before, sources);
    } catch (error) {
      return `${formatPath(path)}: ${messageOf(error)}`;
    }
  }
  return undefined;
}

/**
 * @throws {Error} if this machine cannot make one of the `keys` that a volume did not have `before`
 */
export async function checkNewKeys(
  keys: readonly EncryptionKey[],
  before: readonly EncryptionKey[],
  sources: KeySources,
): Promise<void> {
  for (const key of keys) {
    if (key.nodeID && !before.some(({ nodeID }) => nodeID)) await requireUniqueId(sources);
    if (keyKind(key) !== "tpm" || before.some((old) => isDeepStrictEqual(old, key))) continue;
    await sealedKey({ ...key, lockToState: false }, sources);
  }
}

/** Returns a problem for each volume with a key nodeID that other machines have, too. */
export async function sharedKeyProblems(
  machine: MachineSection,
  sources: Pick<KeySources, "machineId">,
): Promise<Problem[]> {
  const volumes = encryptedVolumes(machine)
    .filter(({ encryption }) => encryption.keys.some(({ nodeID }) => nodeID));
  const id = volumes.length > 0 ? await sources.machineId().catch(() => undefined) : undefined;
  if (id === undefined || isUnique(id)) return [];
  return volumes.map(({ name, path }) => ({
    code: "disk.sharedKey",
    subject: name,
    detail: `${formatPath(path)} uses a nodeID key, but this machine's UUID is not unique`,
  }));
}

/** Returns the check of the keys in the running configuration. */
export function sharedKeyCheck(config: Pick<ConfigStore, "running" | "saved">): ProblemCheck {
  return {
    name: "disk.SharedKeyCheckController",
    inputs: [weak(MachineConfigResource)],
    periodMs: { failing: 3_600_000, healthy: 3_600_000 },
    async find() {
      const machine = config.running.value?.config.machine;
      return machine ? await sharedKeyProblems(machine, hostKeys(config.saved)) : [];
    },
  };
}
