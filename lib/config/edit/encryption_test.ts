import assert from "node:assert/strict";
import type { MachineConfig } from "../schema/document.ts";
import { encryptionFault } from "./changes.ts";

type Key = { readonly passphrase?: string };

function config(...keys: Key[]): MachineConfig {
  const listed = keys.map(({ passphrase }, slot) =>
    passphrase === undefined ? { slot, nodeID: {} } : { slot, static: { passphrase } }
  );
  const ephemeral = { provider: "luks2", keys: listed };
  const systemDiskEncryption = keys.length > 0 ? { ephemeral } : undefined;
  return { machine: { systemDiskEncryption } } as unknown as MachineConfig;
}

/** A configuration that encrypts STATE with these keys. */
function state(...keys: Key[]): MachineConfig {
  const { ephemeral } = config(...keys).machine.systemDiskEncryption ?? {};
  return { machine: { systemDiskEncryption: { state: ephemeral } } } as unknown as MachineConfig;
}

const A = { passphrase: "a" };
const B = { passphrase: "b" };
const NODE = {};

for (
  const [what, before, after, fault] of [
    ["allows adding keys", config(A), config(B, A), undefined],
    ["allows removing keys", config(A, NODE), config(NODE), undefined],
    ["allows changes without encryption", config(), config(), undefined],
    [
      "requires that one of the old keys remains",
      config(A),
      config(B),
      /none of the current encryption keys/,
    ],
    [
      "distinguishes a passphrase from a key derived from the machine's UUID",
      config(A),
      config(NODE),
      /none of the current/,
    ],
    [
      "does not allow encrypting an existing volume",
      config(),
      config(A),
      /cannot be encrypted; copy .*, reset the machine/,
    ],
    [
      "does not allow decrypting an existing volume",
      config(A),
      config(),
      /cannot be decrypted; copy .*, reset the machine/,
    ],
    [
      "does not allow encrypting an existing STATE",
      state(),
      state(A),
      /Encryption\.state: .* encrypted/,
    ],
    [
      "does not allow decrypting an existing STATE",
      state(A),
      state(),
      /Encryption\.state: .* decrypted/,
    ],
    ["allows replacing all keys of STATE at once", state(A), state(B), undefined],
  ] as const
) {
  Deno.test(`encryptionFault() ${what}`, () => {
    const actual = encryptionFault(before, after);
    if (fault === undefined) assert.equal(actual, undefined);
    else assert.match(actual ?? "", fault);
  });
}
