import assert from "node:assert/strict";
import { argumentsFault, configurationFault, installationFault } from "./installer.ts";

const yes = () => Promise.resolve(true);
const no = () => Promise.resolve(false);

Deno.test("argumentsFault() returns the field and the remedy, but only with Secure Boot", async () => {
  const install = { extraKernelArgs: ["quiet"] };
  assert.equal(await argumentsFault(install, { hasSecureBoot: no }), undefined);
  assert.equal(await argumentsFault({ extraKernelArgs: [] }, { hasSecureBoot: yes }), undefined);
  assert.equal(await argumentsFault(undefined, { hasSecureBoot: yes }), undefined);
  assert.match(
    await argumentsFault(install, { hasSecureBoot: yes }) ?? "",
    /machine\.install\.extraKernelArgs: with Secure Boot, .*mkimage installer --extra-kernel-arg/,
  );
});

for (
  const { name, disk, startsDisks, fault, want } of [
    {
      name: "nothing without a disk",
      disk: "",
      startsDisks: () => false,
      fault: undefined,
      want: undefined,
    },
    {
      name: "nothing",
      disk: "/dev/vda",
      startsDisks: () => true,
      fault: undefined,
      want: undefined,
    },
    {
      name: "a machine that starts no disks",
      disk: "/dev/vda",
      startsDisks: () => false,
      fault: undefined,
      want: "Cannot install to /dev/vda: the hypervisor loads this machine's kernel directly, so " +
        "it would not boot from that disk",
    },
    {
      name: "an unusable disk",
      disk: "/dev/vda",
      startsDisks: () => true,
      fault: "it is read-only",
      want: "Cannot install to /dev/vda: it is read-only",
    },
  ]
) {
  Deno.test(`installationFault() reports ${name}`, async () => {
    const diskFault = () => Promise.resolve(fault);
    const deps = { startsDisks, hasSecureBoot: no, diskFault };
    assert.equal(await installationFault({ disk, wipe: false }, deps), want);
  });
}

Deno.test("configurationFault() checks the disk only if the machine would be installed", async () => {
  const diskFault = () => Promise.resolve("it is not blank");
  const uefi = { startsDisks: () => true, hasSecureBoot: no, diskFault };
  const install = { disk: "/dev/vda", wipe: false };
  const fault = "Cannot install to /dev/vda: it is not blank";
  assert.equal(await configurationFault(install, true, uefi), fault);
  assert.equal(await configurationFault(install, false, uefi), undefined);
  assert.equal(
    await configurationFault(install, true, { ...uefi, startsDisks: () => false }),
    undefined,
  );
  const linked = { ...install, disk: "/dev/disk/by-id/virtio-1" };
  assert.equal(await configurationFault(linked, true, uefi), undefined);
  const more = { ...install, extraKernelArgs: ["quiet"] };
  const locked = { ...uefi, hasSecureBoot: yes };
  assert.match(await configurationFault(more, false, locked) ?? "", /extraKernelArgs/);
});
