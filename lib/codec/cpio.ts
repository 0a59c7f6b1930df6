/** The headers of cpio archives in the format `newc`, which the kernel unpacks at boot. */

/** The bits of a mode that give the type of an entry. */
export const CPIO_TYPES = {
  directory: 0o040000,
  file: 0o100000,
  symlink: 0o120000,
  device: 0o020000,
} as const;

export interface CpioHeader {
  readonly inode: number;
  readonly mode: number;
  readonly mtimeSeconds: number;
  readonly sizeBytes: number;
  readonly device: { readonly major: number; readonly minor: number };
}

/** Returns the bytes before the content of an entry that root owns. `path` is relative. */
export function cpioHeader(path: string, fields: CpioHeader): Uint8Array<ArrayBuffer> {
  const name = new TextEncoder().encode(path + "\0");
  const numbers = [
    ...[fields.inode, fields.mode, 0, 0, 1, fields.mtimeSeconds, fields.sizeBytes, 0, 0],
    ...[fields.device.major, fields.device.minor, name.length, 0],
  ];
  const text = "070701" + numbers.map((value) => value.toString(16).padStart(8, "0")).join("");
  const length = text.length + name.length;
  const bytes = new Uint8Array(length + cpioPadding(length));
  bytes.set(new TextEncoder().encode(text));
  bytes.set(name, text.length);
  return bytes;
}

/** Returns the number of zeros that follow a header or a content of this length. */
export function cpioPadding(length: number): number {
  return (4 - length % 4) % 4;
}
