/** Returns a minimal ELF file with `entries` in its `.modinfo` section. */
export function moduleWith(entries: readonly string[]): Uint8Array<ArrayBuffer> {
  const info = new TextEncoder().encode(entries.map((entry) => entry + "\0").join(""));
  const names = new TextEncoder().encode("\0.modinfo\0.shstrtab\0");
  const headers = 64 + info.length + names.length;
  const bytes = new Uint8Array(headers + 3 * 64);
  const view = new DataView(bytes.buffer);
  bytes.set([0x7f, 0x45, 0x4c, 0x46, 2, 1, 1]);
  view.setBigUint64(0x28, BigInt(headers), true);
  view.setUint16(0x3a, 64, true);
  view.setUint16(0x3c, 3, true);
  view.setUint16(0x3e, 2, true);
  bytes.set(info, 64);
  bytes.set(names, 64 + info.length);
  const section = (index: number, name: number, offset: number, size: number) => {
    view.setUint32(headers + index * 64, name, true);
    view.setBigUint64(headers + index * 64 + 0x18, BigInt(offset), true);
    view.setBigUint64(headers + index * 64 + 0x20, BigInt(size), true);
  };
  section(1, 1, 64, info.length);
  section(2, 10, 64 + info.length, names.length);
  return bytes;
}

/**
 * Returns a small EFI program with one section, space for `free` more section headers, and
 * `symbols` bytes after the section.
 */
export function efiProgram(
  { free, symbols }: { readonly free: number; readonly symbols: number },
): Uint8Array<ArrayBuffer> {
  const headerBytes = Math.ceil((0x188 + 40 * (1 + free)) / 0x200) * 0x200;
  const bytes = new Uint8Array(headerBytes + 0x200 + symbols);
  const view = new DataView(bytes.buffer);
  const at = (offset: number, value: number) => view.setUint32(offset, value, true);
  view.setUint16(0, 0x5a4d, true);
  at(0x3c, 0x80);
  at(0x80, 0x4550);
  view.setUint16(0x84, 0x8664, true);
  view.setUint16(0x86, 1, true);
  view.setUint16(0x94, 240, true);
  view.setUint16(0x96, 0x206, true);
  const optional = 0x98;
  view.setUint16(optional, 0x20b, true);
  for (
    const [offset, value] of [[20, 0x1000], [32, 0x200], [36, 0x200], [56, 0x1200]]
      .concat([[60, headerBytes], [64, 0xdead], [108, 16]]) as [number, number][]
  ) at(optional + offset, value);
  view.setUint16(optional + 68, 10, true);
  const section = optional + 240;
  bytes.set(new TextEncoder().encode(".text"), section);
  for (
    const [offset, value] of [[8, 0x10], [12, 0x1000], [16, 0x200], [20, headerBytes]]
      .concat([[36, 0x6000_0020]]) as [number, number][]
  ) at(section + offset, value);
  bytes.fill(0x90, headerBytes, headerBytes + 0x200);
  // Symbols after the sections.
  bytes.fill(0x53, headerBytes + 0x200);
  return bytes;
}
