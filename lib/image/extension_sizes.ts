/**
 * Predicts whether a set of extensions fits into a slot. The sizes are for the default image on
 * amd64, and a test compares them with it. A node checks the exact sizes in its release's manifest.
 */

/** The space that the kernel and the initramfs leave in a slot, in MB. */
export const ROOM_MB = 40.5;

/** The sizes of the provided extensions that are not built in, in MB. */
export const EXTENSION_MB: ReadonlyMap<string, number> = new Map([
  ["amdgpu", 29.4],
  ["binfmt-misc", 0],
  ["block-drivers", 0.5],
  ["i915", 6.3],
  ["iscsi-tools", 4.1],
  ["lvm2", 2.8],
  ["nfsd", 0.4],
  ["nut-client", 2.1],
  ["nvme-rdma", 0.7],
  ["util-linux-tools", 4.6],
  ["xe", 5.8],
]);

/** Returns a warning if the extensions are too large together. Unknown names take no space. */
export function extensionSizeWarning(names: readonly string[]): string | undefined {
  const selected = [...EXTENSION_MB].filter(([name]) => names.includes(name));
  const totalMb = selected.reduce((sum, [, sizeMb]) => sum + sizeMb, 0);
  if (totalMb <= ROOM_MB) return undefined;
  const sizes = selected.map(([name, sizeMb]) => `${name} (${sizeMb.toFixed(1)} MB)`);
  return `the extensions need about ${
    totalMb.toFixed(1)
  } MB, but the default image only has room for ` +
    `${ROOM_MB} MB, so a node would refuse to install them; remove one or more of these: ${
      sizes.join(", ")
    }`;
}
