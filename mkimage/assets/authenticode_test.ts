/** Secure Boot signatures, verified with sbsigntool. */
import assert from "node:assert/strict";
import { generateKeyPairSync } from "node:crypto";
import { join } from "node:path";
import { HEAD_BYTES, signaturesIn, signersIn } from "$lib/bootloader/efi.ts";
import { tempDir } from "$lib/files/mod.ts";
import { isOnPath, run } from "../tools.ts";
import { efiProgram } from "../testing.ts";
import { type SecureBootKey, signProgram } from "./authenticode.ts";

const absent = await Promise.all(
  ["openssl", "sbverify", "osslsigncode"].map(async (name) => await isOnPath(name) ? [] : [name]),
);
const missing = absent.flat().map((name) => `${name} is not installed`)[0];

const SKIPPED = missing ? ` (skipped: ${missing})` : "";

/** Creates a key with a self-signed certificate. */
async function makeKey(directory: string, name: string): Promise<SecureBootKey> {
  const key = join(directory, `${name}.key`);
  const crt = join(directory, `${name}.crt`);
  await run("openssl", [
    ...["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", `/O=Test/CN=${name}`],
    ...["-days", "2", "-keyout", key, "-out", crt],
  ]);
  return { privateKey: await Deno.readTextFile(key), certificate: await Deno.readTextFile(crt) };
}

Deno.test({
  name: `signProgram() creates signatures that sbverify accepts${SKIPPED}`,
  ignore: missing !== undefined,
  async fn() {
    await using scratch = await tempDir();
    const ours = await makeKey(scratch.path, "a");
    const other = await makeKey(scratch.path, "b");
    const path = join(scratch.path, "program.efi");
    const verify = async (program: Uint8Array, crt: string) => {
      await Deno.writeFile(path, program);
      const args = ["--cert", join(scratch.path, `${crt}.crt`), path];
      return (await new Deno.Command("sbverify", { args, stdout: "null", stderr: "null" }).output())
        .success;
    };
    for (const extra of [0, 3, 100]) {
      const program = efiProgram({ free: 4, symbols: extra });
      const signed = signProgram(program, ours);
      assert.equal(await verify(signed, "a"), true, `${extra} bytes after the sections`);
      assert.equal(await verify(signed, "b"), false, "another certificate");
      assert.deepEqual(signProgram(program, ours), signed, "the same bytes again");
      const resigned = signProgram(signed, other);
      assert.equal(await verify(resigned, "b"), true, "signed again");
      assert.equal(await verify(resigned, "a"), false, "by another key");
      const changed = signed.slice();
      changed[program.length - extra - 1]! ^= 1;
      assert.equal(await verify(changed, "a"), false, "a changed byte");
    }
  },
});

Deno.test({
  name: `signersIn() reads the signers of signProgram() and of sbsign${SKIPPED}`,
  ignore: missing !== undefined,
  async fn() {
    await using scratch = await tempDir();
    const key = await makeKey(scratch.path, "a");
    const program = efiProgram({ free: 4, symbols: 3 });
    const paths = ["program.efi", "signed.efi"].map((name) => join(scratch.path, name));
    await Deno.writeFile(paths[0]!, program);
    const files = ["a.key", "a.crt"].map((name) => join(scratch.path, name));
    await run("sbsign", [
      ...["--key", files[0]!, "--cert", files[1]!, "--output", paths[1]!, paths[0]!],
    ]);
    const signers = (bytes: Uint8Array<ArrayBuffer>) => {
      const { offset, length } = signaturesIn(bytes.subarray(0, HEAD_BYTES));
      return signersIn(bytes.slice(offset, offset + length)).map(({ subject }) => subject);
    };
    assert.deepEqual(signers(program), []);
    assert.deepEqual(signers(signProgram(program, key)), ["O=Test\nCN=a"]);
    const signed = await Deno.readFile(paths[1]!);
    assert.deepEqual(signers(signed), ["O=Test\nCN=a"]);
    // Truncated and changed signatures must either be read or throw a SyntaxError.
    const { offset, length } = signaturesIn(signed);
    for (let at = 0; at < length; at += 7) {
      const garbled = signed.slice(offset, offset + length);
      garbled[at]! ^= 0xff;
      for (const bytes of [garbled, garbled.slice(0, at)]) {
        try {
          signersIn(bytes);
        } catch (error) {
          assert.ok(error instanceof SyntaxError, String(error));
        }
      }
    }
  },
});

Deno.test("signProgram() throws for a file that is not an EFI program", () => {
  const key: SecureBootKey = { privateKey: "", certificate: "" };
  assert.throws(() => signProgram(new Uint8Array(100), key), {
    message: "Cannot sign program: it is not an EFI program",
  });
});

Deno.test({
  name:
    `signProgram() throws for a key that is not RSA or does not match the certificate${SKIPPED}`,
  ignore: missing !== undefined,
  fn: refusesKeys,
});

async function refusesKeys(): Promise<void> {
  await using scratch = await tempDir();
  const program = efiProgram({ free: 4, symbols: 0 });
  const key = await makeKey(scratch.path, "a");
  const pem = { type: "pkcs8", format: "pem" } as const;
  const ed25519 = generateKeyPairSync("ed25519").privateKey.export(pem).toString();
  assert.throws(() => signProgram(program, { ...key, privateKey: ed25519 }), {
    message: 'Cannot sign for Secure Boot: the key type is "ed25519", but it must be RSA',
  });
  const { privateKey } = await makeKey(scratch.path, "b");
  assert.throws(() => signProgram(program, { ...key, privateKey }), {
    message: "Cannot sign for Secure Boot: the key does not match the certificate",
  });
}
