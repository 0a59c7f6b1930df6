/** Opens the boot entries, GRUB's files and our EFI variables. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { Grub } from "$lib/bootloader/grub.ts";
import { GRUB_FILES, NO_COUNTERS } from "$lib/bootloader/grub_files.ts";
import { layerPaths } from "$lib/bootloader/layers.ts";
import {
  applyPlan,
  ESP_FILES,
  planConfirm,
  planUpgrade,
  readEntries,
  type SlotEntry,
  slotProgram,
} from "$lib/bootloader/mod.ts";
import { SystemdBoot } from "$lib/bootloader/systemd_boot.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import type { SystemDiskRecord } from "$lib/disk/mod.ts";
import { exists } from "$lib/files/mod.ts";
import { firmwareFacts } from "../../cmd/machined/disk/system_disk.ts";
import { failOnLog, sampleCopy, samplePath, sampleText } from "./samples.ts";

const RELEASE = {
  options: [
    "talos.platform=metal",
    "ip=192.0.2.21::192.0.2.1:255.255.255.0:w1::off",
    // Entries are split at blanks, and joined again when they are written.
    ...`note="it's two words"`.split(" "),
  ],
  sectors: { kernel: "8+100", initrd: "108+200" },
};

const SYSTEM_DISK: SystemDiskRecord = {
  efiPartition: "7d1c5b9e-2f4a-4c6d-8e0f-1a2b3c4d5e6f",
  hardware: "QEMU HARDDISK system",
};

/** Returns GRUB with the kernel arguments that the saved script passes when it tries slot B. */
async function grubInSlotB(): Promise<Grub> {
  const values: Record<string, string | undefined> = {
    1: "b",
    trial: "1",
    count: "xx",
    partition: SYSTEM_DISK.efiPartition,
    disk: /^disk=(.*)$/m.exec(await sampleText(`esp${GRUB_FILES.disk}`))?.[1],
  };
  const script = await sampleText(`esp${GRUB_FILES.script}`);
  const facts = script.match(/(?<=set facts=")[^"]+/g)?.join(" ") ?? "";
  const words = facts.replace(/\$(\w+)/g, (_, name) => values[name] ?? "");
  return new Grub(KernelCmdline.parse(`BOOT_IMAGE=kernel ${words}`), async () => []);
}

Deno.test("readEntries() reads a saved permanent entry and one on trial", async () => {
  const expected: SlotEntry[] = [
    { ...RELEASE, slot: "a", generation: 1, version: "v0.6.0" },
    {
      ...RELEASE,
      slot: "b",
      generation: 2,
      version: "v0.6.1",
      extensions: ["iscsi-tools"],
      triesLeft: 1,
    },
  ];
  assert.deepEqual(await readEntries(samplePath("esp")), expected);
  const layer = Object.values(layerPaths(slotProgram("b"), "iscsi-tools"));
  for (const path of [slotProgram("a"), slotProgram("b"), ESP_FILES.settings, ...layer]) {
    assert.ok(await exists(samplePath(`esp${path}`)), path);
  }
});

// Upgrades replace neither boot loader, so the saved ones have to understand new entries.
Deno.test("planUpgrade() writes an entry with the name and the lines of the saved one", async () => {
  await using esp = await sampleCopy("esp");
  const source = samplePath("esp/EFI/slots/a.efi");
  const layers = [{ name: "iscsi-tools", source, sizeBytes: 9 }];
  const installed = (await readEntries(esp.path)).slice(0, 1);
  const files = ["loader/entries/slot-b+1.conf", "EFI/slots/b.efi.extra.d/iscsi-tools.head"];
  for (const name of files) await Deno.remove(join(esp.path, name));
  const plan = planUpgrade(installed, "a", { ...RELEASE, version: "v0.6.1", layers });
  await applyPlan(esp.path, plan, source);
  for (const name of files) {
    const lines = (await Deno.readTextFile(join(esp.path, name))).split("\n");
    assert.partialDeepStrictEqual(lines, (await sampleText(`esp/${name}`)).split("\n"));
  }
  await applyPlan(esp.path, planConfirm(await readEntries(esp.path), "b"));
  assert.ok(await exists(join(esp.path, "loader/entries/slot-b.conf")));
});

Deno.test("Grub understands the arguments of the saved script", async () => {
  const grub = await grubInSlotB();
  assert.deepEqual(grub.start(), { slot: "b", isTrial: true });
  assert.equal(grub.countStart(), 2);
  const { recorded, startedFrom } = firmwareFacts(failOnLog, grub);
  assert.deepEqual([recorded, startedFrom], [SYSTEM_DISK, SYSTEM_DISK.efiPartition]);
});

Deno.test("Grub marks the entry that the saved counters name as tried", async () => {
  await using esp = await sampleCopy("esp");
  const grub = await grubInSlotB();
  await grub.open({ path: "/dev/test", withEsp: (work) => work(esp.path) });
  assert.ok(await exists(join(esp.path, "loader/entries/slot-b+0-1.conf")));
  await grub.resetStarts();
  assert.equal(await Deno.readTextFile(join(esp.path, "loader/grub.env")), NO_COUNTERS);
});

Deno.test("SystemdBoot reads the saved EFI variables", async () => {
  const saved: Record<string, string> = JSON.parse(await sampleText("disk/efi-variables.json"));
  const selected = "LoaderEntrySelected-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f";
  const variables = new Map<string, Uint8Array>([
    ...Object.entries(saved).map(([name, hex]) => [name, Uint8Array.fromHex(hex)] as const),
    [selected, new TextEncoder().encode("slot-a.conf".replace(/./g, "$&\0"))],
  ]);
  const loader = new SystemdBoot({ read: (name) => variables.get(name), write() {}, remove() {} });
  assert.equal(loader.countStart(), 3);
  assert.equal(await loader.readFailure(), "Cannot mount STATE (start from slot B)");
  assert.deepEqual(firmwareFacts(failOnLog, loader).recorded, SYSTEM_DISK);
});
