/** Runs a classic BPF filter, as `tcpdump -dd` prints it, on the bytes of a packet. */

export interface FilterInstruction {
  readonly op: number;
  readonly jt: number;
  readonly jf: number;
  readonly k: number;
}

/** The parts of an operation code, from linux/bpf_common.h. */
const CLASS = { ld: 0, ldx: 1, st: 2, stx: 3, alu: 4, jmp: 5, ret: 6, misc: 7 } as const;
const MODE = { imm: 0x00, abs: 0x20, ind: 0x40, mem: 0x60, len: 0x80, msh: 0xa0 } as const;
const WIDTHS: Readonly<Record<number, number>> = { 0x00: 4, 0x08: 2, 0x10: 1 };
const SOURCE_X = 0x08;
const RETURN_A = 0x10;
const X_TO_A = 0x80;

/** The arithmetic operations. A division by zero has no result, and rejects the packet. */
const ARITHMETIC: Readonly<Record<number, (a: number, b: number) => number>> = {
  0x00: (a, b) => a + b,
  0x10: (a, b) => a - b,
  0x20: Math.imul,
  0x30: (a, b) => Math.floor(a / b),
  0x40: (a, b) => a | b,
  0x50: (a, b) => a & b,
  0x60: (a, b) => a << b,
  0x70: (a, b) => a >>> b,
  0x80: (a) => -a,
  0x90: (a, b) => a % b,
  0xa0: (a, b) => a ^ b,
};

const CONDITIONS: Readonly<Record<number, (a: number, b: number) => boolean>> = {
  0x10: (a, b) => a === b,
  0x20: (a, b) => a > b,
  0x30: (a, b) => a >= b,
  0x40: (a, b) => (a & b) !== 0,
};

/**
 * Returns how many bytes of a packet a filter keeps, or 0 if it rejects it. It rejects a packet if
 * it reads beyond `bytes`. `wireLength` is the length before the packet was cut.
 */
export function runFilter(
  program: readonly FilterInstruction[],
  bytes: Uint8Array,
  wireLength: number,
): number {
  const memory = new Uint32Array(16);
  let a = 0;
  let x = 0;
  const read = (at: number, width: number) =>
    at + width > bytes.length
      ? NaN
      : bytes.subarray(at, at + width).reduce((sum, byte) => sum * 256 + byte, 0);
  const load = ({ op, k }: FilterInstruction): number => {
    const mode = op & 0xe0;
    if (mode === MODE.imm) return k;
    if (mode === MODE.len) return wireLength;
    if (mode === MODE.mem) return memory[k] ?? NaN;
    if (mode === MODE.msh) return 4 * (read(k, 1) % 16);
    return read(mode === MODE.ind ? x + k : k, WIDTHS[op & 0x18] ?? Infinity);
  };
  // All jumps go forward, so the loop ends.
  for (let at = 0; at < program.length && !Number.isNaN(a + x); at++) {
    const instruction = program[at]!;
    const { op, jt, jf, k } = instruction;
    const operand = op & SOURCE_X ? x : k;
    switch (op & 0x07) {
      case CLASS.ld:
        a = load(instruction);
        break;
      case CLASS.ldx:
        x = load(instruction);
        break;
      case CLASS.st:
        memory[k] = a;
        break;
      case CLASS.stx:
        memory[k] = x;
        break;
      case CLASS.alu: {
        const result = ARITHMETIC[op & 0xf0]?.(a, operand) ?? NaN;
        a = Number.isFinite(result) ? result >>> 0 : NaN;
        break;
      }
      case CLASS.jmp: {
        const condition = CONDITIONS[op & 0xf0];
        if (condition) at += condition(a, operand) ? jt : jf;
        else at += k;
        break;
      }
      case CLASS.ret:
        return op & RETURN_A ? a : k;
      case CLASS.misc:
        if (op & X_TO_A) a = x;
        else x = a;
    }
  }
  return 0;
}
