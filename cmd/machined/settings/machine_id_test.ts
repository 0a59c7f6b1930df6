import assert from "node:assert/strict";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { testVolume } from "../config/testing.ts";
import type { Host } from "../init/host.ts";
import { identityFiles, keepMachineId } from "./machine_id.ts";

Deno.test("identityFiles() depend only on the UUID, and have a valid NVMe name", async () => {
  const files = await identityFiles("a");
  const other = await identityFiles("b");
  assert.deepEqual(await identityFiles("a"), files);
  for (const [name, text] of Object.entries(files)) {
    assert.notEqual(text, other[name]);
  }
  assert.match(files["nvme/hostnqn"]!, /^nqn\..*:uuid:\w{8}(-\w{4}){3}-\w{12}\n$/);
});

/** Returns the names that a boot writes for a machine with this UUID and this card. */
async function boot(uuid: string | undefined, hardwareAddr: string, state?: string) {
  await using etc = await tempDir();
  const host = { platform: { has: { firmware: true } }, cmdline: KernelCmdline.parse("") } as Host;
  const status = { links: { eth0: { kind: "", hardwareAddr } } } as unknown as NetworkStatus;
  const config = { saved: testVolume(state ?? "", () => state !== undefined) };
  await keepMachineId(
    { host, config, runtime: { network: new Latest(status) }, log() {} },
    { etc: etc.path, readFirmware: () => uuid },
  ).run(new AbortController().signal);
  const names = (await Array.fromAsync(Deno.readDir(etc.path))).map(({ name }) => name).toSorted();
  return await Promise.all(names.map((name) => Deno.readTextFile(`${etc.path}/${name}`)));
}

const CARD = "52:54:00:00:00:01";
const OTHER = "52:54:00:00:00:02";

for (const uuid of ["03000200-0400-0500-0006-000700080009", undefined]) {
  Deno.test(`keepMachineId() gives machines with the UUID ${uuid} lasting names of their own`, async () => {
    await using state = await tempDir();
    const names = await boot(uuid, CARD, state.path);
    assert.equal(new Set([...names, ...await boot(uuid, OTHER)]).size, 8);
    assert.deepEqual(await boot(uuid, CARD), names, "without STATE");
    assert.deepEqual(await boot(uuid, OTHER, state.path), names, "with another card");
  });
}

Deno.test("keepMachineId() leaves the names of a machine with a unique UUID", async () => {
  assert.deepEqual(await boot("4c4c4544-0038-4410-8052-b7c04f4e3132", CARD), []);
});
