/**
 * UEFI variables, through efivarfs (Documentation/filesystems/efivarfs.rst).
 *
 * @module
 */
import { isSyscallError } from "./libc.ts";
import { Fd, O } from "./fd.ts";
import { mount, MS } from "./mount.ts";

/** Exists only on machines that were booted with UEFI. */
const EFI_DIRECTORY = "/sys/firmware/efi";
/** Mount point of efivarfs. */
export const EFI_VARIABLES = `${EFI_DIRECTORY}/efivars`;

/** Size of the attributes before each value. */
const ATTRIBUTE_BYTES = 4;
/** NON_VOLATILE, BOOTSERVICE_ACCESS and RUNTIME_ACCESS of the UEFI specification, 8.2. */
const PERSISTENT = [7, 0, 0, 0] as const;
/** Requests and flags of linux/fs.h. */
const FLAGS = { GET: 0x80086601, SET: 0x40086602, IMMUTABLE: 0x10, bytes: 8 } as const;

/** Returns whether the machine was booted with UEFI. */
export function hasUefi(directory = EFI_DIRECTORY): Promise<boolean> {
  return Deno.stat(directory).then(() => true, () => false);
}

/** Mounts efivarfs at EFI_VARIABLES. @throws {SyscallError} as mount(2) */
export function mountEfiVariables(): void {
  mount({
    type: "efivarfs",
    source: "efivarfs",
    target: EFI_VARIABLES,
    flags: MS.NOSUID | MS.NODEV | MS.NOEXEC,
  });
}

/** Returns the value of the variable `Name-vendor`, or undefined when it does not exist. */
export function readEfiVariable(
  name: string,
  directory = EFI_VARIABLES,
): Uint8Array<ArrayBuffer> | undefined {
  try {
    return Deno.readFileSync(`${directory}/${name}`).slice(ATTRIBUTE_BYTES);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
}

/**
 * Writes a variable that survives reboots. @throws {SyscallError} ENOSPC when the firmware is full
 */
export function writeEfiVariable(
  name: string,
  value: Uint8Array,
  directory = EFI_VARIABLES,
): void {
  const path = `${directory}/${name}`;
  clearImmutable(path);
  using file = Fd.open(path, O.WRONLY | O.CREAT, 0o600);
  // The firmware replaces the value with each write.
  file.write(Uint8Array.of(...PERSISTENT, ...value));
}

/** Removes a variable, if it exists. */
export function removeEfiVariable(name: string, directory = EFI_VARIABLES): void {
  const path = `${directory}/${name}`;
  try {
    clearImmutable(path);
    Deno.removeSync(path);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

/** Returns the functions above for one directory. */
export function efiVariables(directory = EFI_VARIABLES): {
  read(name: string): Uint8Array | undefined;
  write(name: string, value: Uint8Array): void;
  remove(name: string): void;
} {
  return {
    read: (name) => readEfiVariable(name, directory),
    write: (name, value) => writeEfiVariable(name, value, directory),
    remove: (name) => removeEfiVariable(name, directory),
  };
}

/** Clears the immutable flag, which efivarfs sets on variables it does not know. */
function clearImmutable(path: string): void {
  try {
    using file = Fd.open(path);
    const flags = new Uint8Array(FLAGS.bytes);
    file.ioctl("FS_IOC_GETFLAGS", FLAGS.GET, flags);
    if ((flags[0]! & FLAGS.IMMUTABLE) === 0) return;
    flags[0]! &= ~FLAGS.IMMUTABLE;
    file.ioctl("FS_IOC_SETFLAGS", FLAGS.SET, flags);
  } catch (error) {
    // Without the variable, there is no flag. Other filesystems, as in tests, have no such flags.
    if (!isSyscallError(error, "ENOENT", "ENOTTY")) throw error;
  }
}
