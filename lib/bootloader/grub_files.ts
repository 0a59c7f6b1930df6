/**
 * The files of GRUB. It starts the same programs as systemd-boot, by reading their kernel and
 * initramfs as ranges of sectors, and loads its values from "environment blocks".
 */
import { KernelCmdline } from "$lib/cmdline/mod.ts";

/** Paths on the EFI system partition. */
export const GRUB_FILES = {
  script: "/loader/grub.cfg",
  /** Has `tried` and `starts`. GRUB overwrites it in place, since it cannot rename files. */
  counters: "/loader/grub.env",
  /** This file has the variable `disk`, which is the record of the system disk. */
  disk: "/loader/disk.env",
} as const;

const HEADER = "# GRUB Environment Block\n";
/** The size of an environment block. GRUB can only save values into its padding. */
const BLOCK_BYTES = 1024;

/** Returns the lines from which `load_env` reads these values. */
export function environment(values: Readonly<Record<string, string | number>>): string {
  const line = ([name, value]: [string, string | number]) =>
    `${name}=${String(value).replace(/[\\\n]/g, "\\$&")}\n`;
  return HEADER + Object.entries(values).map(line).join("");
}

/** The content of `GRUB_FILES.counters` without a trial and without any counted start. */
export const NO_COUNTERS: string = HEADER.padEnd(BLOCK_BYTES, "#");

/**
 * Returns kernel arguments as words of a script. GRUB puts quotes around a word with blanks, which
 * means the same to the kernel as quotes around its value.
 */
export function scriptWords(options: readonly string[]): string {
  return KernelCmdline.parse(options.join(" ")).args
    .map(({ key, value }) => value === undefined ? key : `${key}=${value}`)
    .map((word) => `'${word.replaceAll("'", "'\\''")}'`).join(" ");
}

/** Also shows the messages of GRUB on the first serial port, if any. U-Boot does that itself. */
export const SERIAL_OUTPUT = `if [ "$grub_platform" = pc ]; then
  if serial --unit=0; then terminal_output --append serial; fi
fi`;

/**
 * Selects a slot as systemd-boot and `planStart()` do together, and tells the kernel what it did.
 * Upgrades do not replace it, so later releases must understand these arguments. It has nothing
 * that is specific to a BIOS.
 */
export const GRUB_SCRIPT = `${SERIAL_OUTPUT}

# The generation is 0 if the slot has nothing to start.
function read_entry {
  set generation=0
  set trial=0
  set entry=/loader/entries/slot-$1.conf
  if [ ! -f $entry ]; then
    set trial=1
    set entry=/loader/entries/slot-$1+1.conf
  fi
  if [ -f $entry ]; then load_env -f $entry generation kernel initrd arguments; fi
  if [ $trial = 1 -a "$generation" = "$tried" ]; then set generation=0; fi
}

# Returns only if the slot cannot be started.
function start_slot {
  read_entry $1
  if [ $generation = 0 ]; then return; fi
  if [ $trial = 1 ]; then
    set tried=$generation
    if ! save_env -f ${GRUB_FILES.counters} tried; then
      echo "Cannot try slot $1: the attempt cannot be recorded"
      return
    fi
  fi
  echo "Starting slot $1"
  set facts="talos.boot.slot=$1 talos.boot.trial=$trial talos.boot.starts=$count"
  set facts="$facts talos.boot.partition=$partition talos.boot.disk=$disk"
  if loopback slot$1 /EFI/slots/$1.efi; then
    if eval "linux (slot$1)$kernel $facts $arguments"; then
      if initrd (slot$1)$initrd; then boot; fi
    fi
  fi
  echo "Cannot start slot $1"
}

probe --set=partition --part-uuid $root
if [ -f ${GRUB_FILES.disk} ]; then load_env -f ${GRUB_FILES.disk} disk; fi

# One letter for each start that has not finished.
load_env -f ${GRUB_FILES.counters} tried starts
set count=\${starts}x
set starts=$count
if [ "$count" = xxxxx ]; then set starts=; fi
if ! save_env -f ${GRUB_FILES.counters} starts; then set count=x; fi

read_entry a
set generation_a=$generation
read_entry b
set first=a
set second=b
if [ $generation -gt $generation_a ]; then
  set first=b
  set second=a
fi
if [ "$count" = xxxx ]; then
  start_slot $second
  start_slot $first
else
  start_slot $first
  start_slot $second
fi
echo "No release on this disk can be started; trying the next device"
`;
