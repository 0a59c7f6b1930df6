/**
 * Configuration files that are as expensive to parse as possible, of the maximum size for the main
 * thread. As a program it parses all of them and fails when one takes more than a second of CPU
 * time. The caller limits the heap.
 *
 * @module
 */
import process from "node:process";
import { INLINE_CONFIG_BYTES } from "../yaml.ts";
import { parseConfig } from "../parse.ts";
import { validateConfig } from "../validate/validate.ts";

const HEAD = "version: v1alpha1\nmachine:\n  type: join\n  token: a\n";
const TAIL = "cluster:\n  controlPlane:\n    endpoint: https://1.2.3.4:6443\n";

/** Repeats `part` up to `size` characters. */
function fill(part: string | ((i: number) => string), size: number): string {
  const parts: string[] = [];
  let length = 0;
  while (length < size) {
    const next = typeof part === "string" ? part : part(parts.length);
    parts.push(next);
    length += next.length;
  }
  return parts.join("");
}

/** Functions that return a file of about `size` characters. */
const WORST_CASES: Readonly<Record<string, (size: number) => string>> = {
  keys: (size) => `${HEAD}  sysctls:\n${fill((i) => `    k${i}: v\n`, size)}${TAIL}`,
  duplicateKeys: (size) => `${HEAD}  sysctls:\n${fill("    k: v\n", size)}${TAIL}`,
  unknownKeys: (size) => `${HEAD}${fill((i) => `  kubele${i}: v\n`, size)}${TAIL}`,
  items: (size) => `${HEAD}  certSANs:\n${fill("    - a\n", size)}${TAIL}`,
  flowItems: (size) => `${HEAD}  certSANs: [${fill("a,", size)}]\n${TAIL}`,
  commas: (size) => `${HEAD}  certSANs: [${fill(",", size)}]\n${TAIL}`,
  emptyMaps: (size) => `${HEAD}  certSANs: [${fill("{},", size)}]\n${TAIL}`,
  comments: (size) => `${HEAD}${fill("# x\n", size)}${TAIL}`,
  oneComment: (size) => `${HEAD}#${fill("x", size)}\n${TAIL}`,
  blankLines: (size) => `${HEAD}${fill("\n", size)}${TAIL}`,
  foldedLines: (size) => `${HEAD}  env:\n    a: >\n${fill("      x\n\n", size)}${TAIL}`,
  quotedLines: (size) => `${HEAD}  env:\n    a: "${fill("x\n\n      ", size)}"\n${TAIL}`,
  escapes: (size) => `${HEAD}  env: {a: "${fill("\\n", size)}"}\n${TAIL}`,
  brackets: (size) => `${HEAD}  env: ${fill("[", size)}`,
  dashes: (size) => `${HEAD}  env:\n    ${fill("- ", size)}`,
  staircase: (size) => {
    // The indentation of `depth` nested maps has about depth² / 2 characters.
    const depth = Math.floor(Math.sqrt(size * 2));
    return `${HEAD}  env:\n${
      Array.from({ length: depth }, (_, i) => `${" ".repeat(i + 4)}a:\n`).join("")
    }`;
  },
  anchors: (size) => `${HEAD}  sysctls:\n${fill((i) => `    k${i}: &a${i} v\n`, size)}${TAIL}`,
  aliases: (size) =>
    `${HEAD}  sysctls:\n    a: &a x\n${fill((i) => `    k${i}: *a\n`, size)}${TAIL}`,
  unknownAliases: (size) => `${HEAD}  sysctls:\n${fill((i) => `    k${i}: *z\n`, size)}${TAIL}`,
  billionLaughs: (size) =>
    `${HEAD}  certSANs: &a [${fill("x,", size / 8)}x]\n  registries:\n    mirrors:\n${
      fill((i) => `      h${i}: {endpoints: *a}\n`, size / 4)
    }${TAIL}`,
  merges: (size) => `${HEAD}  sysctls: &s {a: b}\n  env:\n${fill("    <<: *s\n", size)}${TAIL}`,
  tags: (size) => `${HEAD}  sysctls:\n${fill((i) => `    k${i}: !t v\n`, size)}${TAIL}`,
  documents: (size) => fill("---\n", size),
  directives: (size) => fill("%YAML 1.2\n", size),
  syntaxErrors: (size) => fill("]", size),
  twoTags: (size) => fill("!a ", size),
  aliasesAsKeys: (size) => fill("*a : *a\n", size),
  openQuotes: (size) => fill("'a\n", size),
  invalidValues: (size) =>
    `${HEAD}  network:\n    interfaces:\n${fill("      - {dhcp: true, cidr: x}\n", size)}${TAIL}`,
};

/** Returns the CPU time of `work`. */
function cpuMs(work: () => void): number {
  const before = process.cpuUsage();
  work();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1_000;
}

/** CPU time of the reference work in `slowness` on a current machine. */
const REFERENCE_MS = 200;

/** Returns how much slower this machine is than a current one. */
function slowness(): number {
  const numbers = Array.from({ length: 100_000 }, (_, i) => `${i * 7_919}`);
  const text = JSON.stringify(numbers);
  const work = () => {
    for (let i = 0; i < 20; i++) (JSON.parse(text) as string[]).sort().join();
  };
  return Math.max(1, cpuMs(work) / REFERENCE_MS);
}

if (import.meta.main) {
  const slow: string[] = [];
  const limitMs = 1_000 * slowness();
  for (const [name, make] of Object.entries(WORST_CASES)) {
    // At full size, and at sizes just below the limit on tokens.
    for (const size of [INLINE_CONFIG_BYTES - 300, 60_000, 28_000]) {
      const text = make(size).slice(0, INLINE_CONFIG_BYTES);
      const ms = cpuMs(() => validateConfig(parseConfig(text), { mode: "metal" }));
      if (ms > limitMs) slow.push(`${name} at ${size}: ${Math.round(ms)} ms`);
    }
  }
  if (slow.length > 0) throw new Error(`Cannot read in a second: ${slow.join(", ")}`);
}
