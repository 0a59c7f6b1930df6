import assert from "node:assert/strict";
import type { BlockDevice } from "$lib/disk/mod.ts";
import { mountEphemeralPartition } from "./ephemeral.ts";

/** MS_NOSUID and MS_NODEV of mount(2). */
const NOSUID_NODEV = 2 | 4;
const ENCRYPTION = { provider: "luks2", keys: [] };

async function run(
  devices: readonly BlockDevice[],
  encryption?: typeof ENCRYPTION,
  encryptionFault?: string,
): Promise<{ done: string[]; lines: string[] }> {
  const done: string[] = [];
  const lines: string[] = [];
  await mountEphemeralPartition({
    mounter: {
      mount({ type, source, target, flags = 0 }) {
        // Pods could otherwise gain root through setuid files, or open disks through device nodes.
        assert.equal(flags & NOSUID_NODEV, NOSUID_NODEV);
        done.push(`${type} ${source} ${target}`);
      },
    },
    log: (line) => lines.push(line),
    disks: {
      growXfs(target, deviceBytes) {
        done.push(`grow ${target} ${deviceBytes >> 20}`);
        return false;
      },
    },
    encryption: () => encryption,
    encryptionFault: () => encryptionFault,
    openEncrypted(device, { label, format }) {
      done.push(`open ${device.name} ${label}${format ? ", made first" : ""}`);
      return Promise.resolve({ ...device, name: "dm-1" });
    },
    blockDevices: () => Promise.resolve(devices),
    format: ({ name }, label) => Promise.resolve(void done.push(`format ${name} ${label}`)),
  }).run(new AbortController().signal);
  return { done, lines };
}

const DISK = {
  name: "vda",
  volumeName: "EPHEMERAL",
  readOnly: false,
  sizeBytes: 1 << 30,
  blank: true,
};

Deno.test("mountEphemeralPartition() formats an empty volume, and logs that", async () => {
  const { done, lines } = await run([DISK]);
  assert.deepEqual(done, ["format vda EPHEMERAL", "xfs /dev/vda /var", "grow /var 1023"]);
  assert.match(lines[0]!, /\/dev\/vda is blank/);
});

Deno.test("mountEphemeralPartition() mounts an existing volume with nosuid and nodev, without formatting it", async () => {
  const { done } = await run([{ ...DISK, blank: false, xfsLabel: "EPHEMERAL" }]);
  assert.deepEqual(done, ["xfs /dev/vda /var", "grow /var 1023"]);
});

Deno.test("mountEphemeralPartition() creates no unencrypted volume if the encryption is invalid", async () => {
  const message = "Cannot create /var without the configured encryption: unknown provider";
  await assert.rejects(run([DISK], undefined, "unknown provider"), { message });
  const existing = { ...DISK, blank: false, xfsLabel: "EPHEMERAL" };
  assert.equal((await run([existing], undefined, "unknown provider")).done.length, 2);
});

Deno.test("mountEphemeralPartition() keeps /var in memory without a disk, and logs that", async () => {
  const { done, lines } = await run([{ ...DISK, blank: false }]);
  assert.deepEqual(done, []);
  assert.match(lines[0]!, /using memory instead; the data will be lost on reboot/);
});

Deno.test("mountEphemeralPartition() refuses a partition of the system disk that it cannot read", async () => {
  const unreadable = { ...DISK, name: "vda4", disk: "vda", blank: false };
  const refusal = /Cannot use \/dev\/vda4 as the EPHEMERAL volume: .* cannot be read; .*xfs_repair/;
  await assert.rejects(run([unreadable]), refusal);
});

Deno.test("mountEphemeralPartition() opens and mounts an encrypted volume", async () => {
  const mounted = ["xfs /dev/dm-1 /var", "grow /var 1023"];
  const blank = await run([DISK], ENCRYPTION);
  assert.deepEqual(blank.done, ["open vda EPHEMERAL, made first", ...mounted]);
  const made = await run([{ ...DISK, blank: false, luksLabel: "EPHEMERAL" }], ENCRYPTION);
  assert.deepEqual(made.done, ["open vda EPHEMERAL", ...mounted]);
});

Deno.test("mountEphemeralPartition() refuses a volume whose encryption does not match the configuration", async () => {
  const clear = { ...DISK, blank: false, xfsLabel: "EPHEMERAL" };
  await assert.rejects(run([clear], ENCRYPTION), /\/dev\/vda for \/var: it is not encrypted/);
  const encrypted = { ...DISK, blank: false, luksLabel: "EPHEMERAL" };
  await assert.rejects(run([encrypted]), /it is encrypted, but machine\.\S+ has no key/);
});

Deno.test("mountEphemeralPartition() grows the filesystem only after the mount has finished", async () => {
  const mounted = Promise.withResolvers<void>();
  let grew = false;
  const done = mountEphemeralPartition({
    mounter: { mount: () => mounted.promise },
    log() {},
    disks: { growXfs: () => grew = true },
    encryption: () => undefined,
    openEncrypted: (device) => Promise.resolve(device),
    blockDevices: () => Promise.resolve([{ ...DISK, blank: false, xfsLabel: "EPHEMERAL" }]),
    format: () => Promise.resolve(),
  }).run(new AbortController().signal);
  await new Promise((resolve) => setTimeout(resolve, 10));
  assert.equal(grew, false);
  mounted.resolve();
  await done;
  assert.equal(grew, true);
});
