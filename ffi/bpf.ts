/**
 * Classic BPF programs, for socket filters and seccomp.
 *
 * @module
 */
import { addressOf } from "./libc.ts";

/** Byte offsets in struct sock_filter and struct sock_fprog. */
export const SOCK_FILTER = {
  size: 8,
  code: 0,
  jt: 2,
  jf: 3,
  k: 4,
  programSize: 16,
  programLength: 0,
  programFilter: 8,
} as const;

/** Instruction codes: class, size and mode combined. */
export const BPF = {
  LOAD_WORD: 0x20,
  LOAD_HALF: 0x28,
  LOAD_BYTE: 0x30,
  LOAD_HALF_AT_X: 0x48,
  LOAD_X_IP_HEADER_LENGTH: 0xb1,
  JUMP_EQUAL: 0x15,
  JUMP_GREATER_EQUAL: 0x35,
  JUMP_BITS_SET: 0x45,
  RETURN: 0x06,
} as const;

/** One instruction. A jump skips `jt` instructions if its condition holds, else `jf`. */
export interface Instruction {
  /** A name, or the code of any instruction. The kernel checks the program. */
  op: keyof typeof BPF | number;
  k: number;
  jt?: number;
  jf?: number;
}

/**
 * A struct sock_fprog. It points to `filter`: keep this object referenced while the kernel reads
 * it.
 */
export interface FilterProgram {
  bytes: Uint8Array<ArrayBuffer>;
  filter: Uint8Array<ArrayBuffer>;
}

/** Returns the program of `instructions`. @throws {RangeError} unless there are 1 to 4096. */
export function filterProgram(instructions: readonly Instruction[]): FilterProgram {
  if (instructions.length === 0 || instructions.length > 4096) {
    throw new RangeError(
      `Cannot create filter: ${instructions.length} instructions, expected 1 to 4096`,
    );
  }
  const filter = new Uint8Array(instructions.length * SOCK_FILTER.size);
  const view = new DataView(filter.buffer);
  instructions.forEach(({ op, k, jt = 0, jf = 0 }, i) => {
    const at = i * SOCK_FILTER.size;
    view.setUint16(at + SOCK_FILTER.code, typeof op === "number" ? op : BPF[op], true);
    view.setUint8(at + SOCK_FILTER.jt, jt);
    view.setUint8(at + SOCK_FILTER.jf, jf);
    view.setUint32(at + SOCK_FILTER.k, k, true);
  });
  const program = new DataView(new ArrayBuffer(SOCK_FILTER.programSize));
  program.setUint16(SOCK_FILTER.programLength, instructions.length, true);
  program.setBigUint64(SOCK_FILTER.programFilter, addressOf(filter), true);
  return { bytes: new Uint8Array(program.buffer), filter };
}

/**
 * Returns a filter that accepts UDP over IPv4 to `port`, except fragments after the first. Packets
 * start with the IP header.
 */
export function udpPortFilter(port: number): Instruction[] {
  return [
    { op: "LOAD_BYTE", k: 9 },
    { op: "JUMP_EQUAL", k: 17, jf: 6 },
    { op: "LOAD_HALF", k: 6 },
    { op: "JUMP_BITS_SET", k: 0x1fff, jt: 4 },
    { op: "LOAD_X_IP_HEADER_LENGTH", k: 0 },
    { op: "LOAD_HALF_AT_X", k: 2 },
    { op: "JUMP_EQUAL", k: port, jf: 1 },
    { op: "RETURN", k: 0xffff },
    { op: "RETURN", k: 0 },
  ];
}
