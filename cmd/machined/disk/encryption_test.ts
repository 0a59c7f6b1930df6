import assert from "node:assert/strict";
import { type BlockDevice, probe } from "$lib/disk/mod.ts";
import { type MemoryDisk, memoryDisk } from "$lib/disk/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { readHeader } from "$lib/luks/mod.ts";
import { extendPcr, startTpm } from "$lib/tpm/testing.ts";
import { lacksProgram, testUnless } from "$ffi/testing.ts";
import { testVolume } from "../config/testing.ts";
import { changeKeys, type Encryption, type EncryptionDeps, openEncrypted } from "./encryption.ts";
import { hostKeys, keyFault, keysOf, type KeySources, sharedKeyProblems } from "./keys.ts";

const MIB = 1 << 20;
const UUID = "4c4c4544-0038-4410-8052-b7c04f4e3132";
const SECRET = { provider: "luks2", keys: [{ slot: 0, static: { passphrase: "secret" } }] };

async function deviceOf(disk: MemoryDisk): Promise<BlockDevice> {
  return { name: "vda4", readOnly: false, sizeBytes: disk.sizeBytes, ...await probe(disk) };
}

interface OpenOptions {
  /** Simulates a power failure before the filesystem is created. */
  readonly cut?: "format";
  readonly keepKeys?: boolean;
  /** Uses the production number of KDF iterations, which takes a second per key. */
  readonly slowKeys?: boolean;
  readonly sources?: Partial<KeySources>;
}

function withId(id: string): KeySources {
  return { ...hostKeys(testVolume("", () => false)), machineId: () => Promise.resolve(id) };
}

/** Fake system calls for this disk. */
function kernelWith(
  disk: MemoryDisk,
  { cut, slowKeys = false, sources }: OpenOptions = {},
): { done: string[]; lines: string[]; deps: EncryptionDeps } {
  const done: string[] = [];
  const lines: string[] = [];
  const deps: EncryptionDeps = {
    ...slowKeys ? {} : { iterations: 1_000 },
    log: (line) => void lines.push(line),
    ...withId(UUID),
    ...sources,
    openDevice: async () => ({ ...disk, [Symbol.asyncDispose]: () => Promise.resolve() }),
    map(name, { sectors, parameters }) {
      const [cipher, , ...rest] = parameters.split(" ");
      done.push(`map ${name} ${sectors} ${cipher} ${rest.join(" ")}`);
      return "dm-1";
    },
    format({ name }, label) {
      if (cut) throw new Error("no power");
      return Promise.resolve(void done.push(`format ${name} ${label}`));
    },
  };
  return { done, lines, deps };
}

/** Opens the volume on this disk, or creates it on an empty disk. Returns the recorded actions. */
async function open(
  disk: MemoryDisk,
  encryption: Encryption,
  options: OpenOptions = {},
): Promise<{ done: string[]; lines: string[]; plain: BlockDevice }> {
  const { done, lines, deps } = kernelWith(disk, options);
  const device = await deviceOf(disk);
  const { keepKeys = false } = options;
  const volume = { label: "EPHEMERAL", format: device.blank, encryption, keepKeys };
  const plain = await openEncrypted(device, volume, deps, new AbortController().signal);
  return { done, lines, plain };
}

const MAPPED = `map luks2-EPHEMERAL ${64 * MIB / 512} aes-xts-plain64 0 /dev/test 32768`;

Deno.test("openEncrypted() creates a volume once, and opens it afterwards", async () => {
  const disk = memoryDisk(80 * MIB);
  const first = await open(disk, SECRET);
  assert.deepEqual(first.done, [MAPPED, "format dm-1 EPHEMERAL"]);
  assert.deepEqual([first.plain.name, first.plain.sizeBytes], ["dm-1", 64 * MIB]);
  assert.equal((await probe(disk)).luksLabel, "EPHEMERAL");
  assert.deepEqual((await open(disk, SECRET)).done, [MAPPED]);
});

Deno.test("openEncrypted() derives new keys with 600,000 KDF iterations", async () => {
  const disk = memoryDisk(80 * MIB);
  await open(disk, SECRET, { slowKeys: true });
  await open(disk, BOTH, { slowKeys: true });
  const { keyslots } = (await readHeader(disk)).metadata;
  assert.deepEqual(Object.values(keyslots).map(({ kdf }) => kdf.iterations), [600_000, 600_000]);
});

Deno.test("openEncrypted() creates the filesystem again after an interruption", async () => {
  const disk = memoryDisk(80 * MIB);
  await assert.rejects(open(disk, SECRET, { cut: "format" }), /no power/);
  const { done, lines } = await open(disk, SECRET);
  assert.deepEqual(done, [MAPPED, "format dm-1 EPHEMERAL"]);
  assert.match(lines.join("\n"), /is partially formatted/);
});

Deno.test("openEncrypted() reports the field and device of a wrong key, but not the key", async () => {
  const disk = memoryDisk(80 * MIB);
  await open(disk, SECRET);
  const wrong = { provider: "luks2", keys: [{ slot: 0, static: { passphrase: "hidden" } }] };
  await assert.rejects(open(disk, wrong), {
    message: "Cannot open /dev/vda4 with machine.systemDiskEncryption.ephemeral: none of the " +
      "configured keys can unlock /dev/test",
  });
});

Deno.test("openEncrypted() adds the configured keys and removes others", async () => {
  const disk = memoryDisk(80 * MIB);
  await open(disk, SECRET);
  const node = { slot: 1, nodeID: {} };
  await open(disk, { ...SECRET, keys: [...SECRET.keys, node] });
  await open(disk, { ...SECRET, keys: [node] });
  await assert.rejects(open(disk, SECRET), /none of the configured keys/);
});

Deno.test("keysOf() derives a key from the label and the UUID of the machine, if that is unique", async () => {
  const encryption = { provider: "luks2", keys: [{ slot: 2, nodeID: {} }] };
  const [key] = await keysOf(encryption, "EPHEMERAL", withId(UUID));
  assert.equal(new TextDecoder().decode(key!.passphrase), `${UUID}EPHEMERAL`);
  assert.equal(key!.slot, 2);
  const zeros = withId("00000000-0000-0000-0000-000000000001");
  await assert.rejects(keysOf(encryption, "EPHEMERAL", zeros), /is not unique; use a tpm key/);
});

const OTHER = { provider: "luks2", keys: [{ slot: 0, static: { passphrase: "other" } }] };
const BOTH = { ...SECRET, keys: [...SECRET.keys, { slot: 1, nodeID: {} }] };
const NODE_ID = { ...SECRET, keys: [{ slot: 7, nodeID: {} }] };

Deno.test("openEncrypted() with keepKeys opens the volume with either key and removes none", async () => {
  const disk = memoryDisk(80 * MIB);
  await open(disk, BOTH);
  await open(disk, NODE_ID, { keepKeys: true });
  await open(disk, SECRET, { keepKeys: true });
});

Deno.test("changeKeys() uses the first keys that open the volume, and sets the new keys", async () => {
  const disk = memoryDisk(80 * MIB);
  await open(disk, SECRET);
  const change = { label: "EPHEMERAL", current: [OTHER, SECRET], next: OTHER };
  await changeKeys(await deviceOf(disk), change, kernelWith(disk).deps);
  await assert.rejects(open(disk, SECRET, { keepKeys: true }), /none of the configured keys/);
  await open(disk, OTHER, { keepKeys: true });
  // An interrupted change can be repeated.
  await changeKeys(await deviceOf(disk), change, kernelWith(disk).deps);
  await open(disk, OTHER, { keepKeys: true });
});

Deno.test("changeKeys() changes nothing if no key opens the volume, and does not reveal the key", async () => {
  const disk = memoryDisk(80 * MIB);
  await open(disk, SECRET);
  const change = { label: "EPHEMERAL", current: [OTHER], next: OTHER };
  await assert.rejects(
    async () => changeKeys(await deviceOf(disk), change, kernelWith(disk).deps),
    {
      message: "Cannot change the encryption keys of /dev/vda4: none of the configured keys can " +
        "unlock /dev/test",
    },
  );
  await open(disk, SECRET, { keepKeys: true });
});

Deno.test("a filesystem that replaced an encrypted volume is not detected as encrypted", async () => {
  const disk = memoryDisk(80 * MIB);
  await open(disk, SECRET);
  await disk.write(0, new Uint8Array(512));
  assert.equal((await probe(disk)).luksLabel, "EPHEMERAL", "its second header is there");
  const block = new Uint8Array(512);
  block.set(new TextEncoder().encode("XFSB"));
  await disk.write(0, block);
  const { xfsLabel, luksLabel } = await probe(disk);
  assert.deepEqual([xfsLabel, luksLabel], ["", undefined]);
});

Deno.test("openEncrypted() passes the known options to dm-crypt", async () => {
  const options = ["no_write_workqueue", "allow_discards", "no_read_workqueue"];
  const { done } = await open(memoryDisk(80 * MIB), { ...SECRET, options });
  assert.equal(done[0], `${MAPPED} 2 no_read_workqueue no_write_workqueue`);
});

Deno.test("openEncrypted() needs the secret on STATE for a key with lockToState", async () => {
  const disk = memoryDisk(80 * MIB);
  const locked = { ...SECRET, keys: [{ slot: 0, nodeID: {}, lockToState: true }] };
  const state = (secret: string) => ({ sources: { stateSecret: () => Promise.resolve(secret) } });
  await open(disk, locked, state("a"));
  await open(disk, locked, state("a"));
  await assert.rejects(open(disk, locked, state("b")), /none of the configured keys/);
  await assert.rejects(open(disk, NODE_ID), /none of the configured keys/);
});

Deno.test("openEncrypted() locks an existing key when it gets lockToState", async () => {
  const disk = memoryDisk(80 * MIB);
  await open(disk, NODE_ID);
  const locked = { ...SECRET, keys: [{ slot: 7, nodeID: {}, lockToState: true }] };
  await open(disk, locked, { sources: { stateSecret: () => Promise.resolve("a") } });
  await assert.rejects(open(disk, NODE_ID), /none of the configured keys/);
  await open(disk, locked, { sources: { stateSecret: () => Promise.resolve("a") } });
});

const PLACEHOLDER = { sources: withId("03000200-0400-0500-0006-000700080009") };

/** Returns a volume whose nodeID key was made from a placeholder UUID. */
async function volumeOfPlaceholder(): Promise<MemoryDisk> {
  const disk = memoryDisk(80 * MIB);
  const passphrase = `${await PLACEHOLDER.sources.machineId()}EPHEMERAL`;
  await open(disk, { ...SECRET, keys: [{ slot: 1, static: { passphrase } }] });
  return disk;
}

Deno.test("openEncrypted() makes no new key from a placeholder UUID", async () => {
  const disk = memoryDisk(80 * MIB);
  await assert.rejects(open(disk, NODE_ID, PLACEHOLDER), /"03000200-.*" is not unique/);
  assert.equal(disk.writes.length, 0);
  await open(disk, SECRET);
  const { lines } = await open(disk, BOTH, PLACEHOLDER);
  assert.match(lines.join("\n"), /were not updated: .* is not unique/);
  const change = { label: "EPHEMERAL", current: [BOTH], next: BOTH };
  const { deps } = kernelWith(disk, PLACEHOLDER);
  await assert.rejects(changeKeys(await deviceOf(disk), change, deps), /is not unique/);
  await assert.rejects(open(disk, NODE_ID, PLACEHOLDER), /none of the configured keys/);
});

Deno.test("openEncrypted() opens a volume with the key of a placeholder UUID, and can replace it", async () => {
  const disk = await volumeOfPlaceholder();
  assert.deepEqual((await open(disk, NODE_ID, PLACEHOLDER)).done, [MAPPED]);
  await open(disk, BOTH, PLACEHOLDER);
  await open(disk, BOTH, PLACEHOLDER);
  await open(disk, NODE_ID, { ...PLACEHOLDER, keepKeys: true });
  await open(disk, SECRET, PLACEHOLDER);
  await assert.rejects(open(disk, NODE_ID, PLACEHOLDER), /none of the configured keys/);
});

Deno.test("changeKeys() adds a key next to that of a placeholder UUID", async () => {
  const disk = await volumeOfPlaceholder();
  const change = { label: "EPHEMERAL", current: [NODE_ID], next: BOTH };
  await changeKeys(await deviceOf(disk), change, kernelWith(disk, PLACEHOLDER).deps);
  await open(disk, SECRET, { keepKeys: true });
});

function machineWith(state: Encryption) {
  return { type: "join", token: "", certSANs: [], systemDiskEncryption: { state } };
}

Deno.test("keyFault() refuses nodeID with a placeholder UUID, unless the volume already has it", async () => {
  const fault = (running: Encryption | undefined, sources = PLACEHOLDER.sources) =>
    keyFault(machineWith(BOTH), running && machineWith(running), sources);
  assert.match(await fault(undefined) ?? "", /^machine.systemDiskEncryption.state: .*not unique/);
  assert.match(await fault(SECRET) ?? "", /not unique/);
  assert.equal(await fault(NODE_ID), undefined);
  assert.equal(await fault(undefined, withId(UUID)), undefined);
});

Deno.test("sharedKeyProblems() reports a volume with the key of a placeholder UUID", async () => {
  const [problem] = await sharedKeyProblems(machineWith(BOTH), PLACEHOLDER.sources);
  assert.deepEqual([problem?.code, problem?.subject], ["disk.sharedKey", "state"]);
  assert.deepEqual(await sharedKeyProblems(machineWith(SECRET), PLACEHOLDER.sources), []);
  assert.deepEqual(await sharedKeyProblems(machineWith(BOTH), withId(UUID)), []);
});

const TPM = { ...SECRET, keys: [{ slot: 1, tpm: {} }] };
const noSwtpm = lacksProgram("swtpm");

testUnless(noSwtpm, "openEncrypted() opens a volume only with the TPM of its key", async () => {
  await using folder = await tempDir();
  const using = (name: string) => ({
    sources: { openTpm: () => startTpm(`${folder.path}/${name}`) },
  });
  const disk = memoryDisk(80 * MIB);
  await open(disk, TPM, using("own"));
  const writes = disk.writes.length;
  assert.deepEqual((await open(disk, TPM, using("own"))).done, [MAPPED]);
  await assert.rejects(open(disk, TPM, using("other")), /: the key was sealed by another TPM/);
  assert.equal(disk.writes.length, writes);
});

testUnless(noSwtpm, "openEncrypted() replaces a key of the TPM if another key opens", async () => {
  await using folder = await tempDir();
  const before = { sources: { openTpm: () => startTpm(folder.path) } };
  const openTpm = async () => {
    const tpm = await startTpm(folder.path);
    await extendPcr(tpm, 7);
    return tpm;
  };
  const both = { ...SECRET, keys: [...SECRET.keys, ...TPM.keys] };
  const disk = memoryDisk(80 * MIB);
  await open(disk, both, before);
  const broken = { sources: { openTpm: () => Promise.reject(new Error("it is broken")) } };
  assert.match((await open(disk, both, broken)).lines.join(), /were not updated: .*it is broken/);
  await assert.rejects(open(disk, TPM, { sources: { openTpm } }), /Secure Boot or firmware state/);
  await open(disk, both, { sources: { openTpm } });
  await open(disk, TPM, { sources: { openTpm }, keepKeys: true });
  assert.equal(Object.keys((await readHeader(disk)).metadata.tokens).length, 1);
  await open(disk, SECRET);
  assert.deepEqual((await readHeader(disk)).metadata.tokens, {});
});

testUnless(noSwtpm, "keyFault() refuses a new key that the machine cannot seal", async () => {
  await using folder = await tempDir();
  const machine = (tpm: object) => ({
    type: "join",
    token: "",
    certSANs: [],
    systemDiskEncryption: { state: { ...SECRET, keys: [{ slot: 0, tpm }] } },
  });
  const sources = {
    ...withId(UUID),
    openTpm: () => startTpm(folder.path),
    hasSecureBoot: () => false,
  };
  const checked = machine({ checkSecurebootStatusOnEnroll: true });
  assert.equal(await keyFault(machine({}), undefined, sources), undefined);
  assert.match(await keyFault(checked, undefined, sources) ?? "", /state: .*Secure Boot is off/);
  assert.equal(await keyFault(checked, checked, sources), undefined);
});
