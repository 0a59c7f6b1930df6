/**
 * Helpers for tests that need root, certain programs, or their own process or namespace.
 *
 * @module
 */
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { Fd } from "./fd.ts";
import { check, libc } from "./libc.ts";
import {
  type Body,
  exists,
  hasProgram,
  lacksPath,
  lacksProgram,
  testUnless,
} from "./testing/skip.ts";

export { exists, hasProgram, lacksPath, lacksProgram, testUnless };

/** Whether the tests run as root, and the installed C compiler. */
const host = {
  root: Deno.uid() === 0,
  compiler: ["cc", "gcc", "clang"].find((name) => hasProgram(name)),
};

/**
 * Defines a test that is skipped without root, or if `missing` names something else the host lacks.
 */
export function rootTest(name: string, fn: Body, missing?: string | false): void {
  // CI must run as root. Skipping the test would hide that it does not.
  const rootless = !host.root && Deno.env.get("CI") !== "true";
  testUnless(rootless ? "needs root" : missing, name, fn);
}

/**
 * Defines a test that compares constants, sizes and offsets with the values of the C compiler.
 * `table` maps C expressions to the expected values.
 */
export function layoutTest(
  subject: string,
  headers: readonly string[],
  table: Readonly<Record<string, number>>,
): void {
  testUnless(
    !host.compiler && "needs a C compiler",
    `${subject}: same values as in C`,
    async () => {
      assert.deepEqual(await valuesInC(headers, Object.keys(table)), table);
    },
  );
}

async function valuesInC(
  headers: readonly string[],
  expressions: readonly string[],
): Promise<Record<string, number>> {
  const dir = await Deno.makeTempDir({ prefix: "layout-" });
  try {
    const includes = ["stddef.h", "stdio.h", ...headers].map((h) => `#include <${h}>\n`).join("");
    const prints = expressions.map((e) => `printf("%lld\\n", (long long)(${e}));`).join("\n");
    await Deno.writeTextFile(
      `${dir}/layout.c`,
      `#define _GNU_SOURCE\n${includes}\nint main(void) {\n${prints}\nreturn 0; }\n`,
    );
    await output(host.compiler ?? "cc", ["-o", `${dir}/layout`, `${dir}/layout.c`]);
    const lines = (await output(`${dir}/layout`, [])).trim().split("\n");
    return Object.fromEntries(expressions.map((e, i) => [e, Number(lines[i])]));
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

/** Runs a program and returns its output. @throws {Error} with its stderr when it fails. */
export async function output(program: string, args: string[]): Promise<string> {
  const env = { PATH: `${Deno.env.get("PATH") ?? ""}:/usr/sbin:/sbin` };
  const result = await new Deno.Command(program, { args, env }).output();
  const decoder = new TextDecoder();
  if (!result.success) {
    throw new Error(`Cannot run "${program} ${args.join(" ")}": ${decoder.decode(result.stderr)}`);
  }
  return decoder.decode(result.stdout);
}

/**
 * Runs a TypeScript module in a new process and returns the JSON that it prints. Use it for calls
 * that change the whole process. The module can import from `$ffi/`.
 */
export async function inOwnProcess<T>(script: string, wrapper: string[] = []): Promise<T> {
  const root = fileURLToPath(new URL("../", import.meta.url));
  const dir = await Deno.makeTempDir({ prefix: "own-process-" });
  try {
    await Deno.writeTextFile(`${dir}/script.ts`, script);
    const deno = ["run", "-A", "--quiet", "--frozen", "--config", `${root}deno.json`];
    const command = [...wrapper, Deno.execPath(), ...deno, `${dir}/script.ts`];
    return JSON.parse(await output(command[0] ?? "", command.slice(1))) as T;
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

/** Returns why tests of device mapper cannot run on this host, if so. */
export function lacksDeviceMapper(): string | undefined {
  const known = Deno.readTextFileSync("/proc/misc").includes("device-mapper");
  return known ? lacksPath("/dev/mapper/control") : "this kernel has no device mapper";
}

const c = libc({
  // int unshare(int flags)
  unshare: { parameters: ["i32"], result: "i32" },
  // int setns(int fd, int nstype)
  setns: { parameters: ["i32", "i32"], result: "i32" },
});

/** Flags of unshare(2). FS is the working directory, root directory and umask of a thread. */
export const CLONE = {
  FS: 0x200,
  NEWNS: 0x20000,
  NEWCGROUP: 0x02000000,
  NEWUTS: 0x04000000,
  NEWIPC: 0x08000000,
  NEWPID: 0x20000000,
  NEWNET: 0x40000000,
} as const;

/** Moves this thread into new namespaces. NEWNS implies FS. @throws {SyscallError} EPERM. */
export function unshareThread(...kinds: (keyof typeof CLONE)[]): void {
  const flags = kinds.reduce((sum, kind) => sum | CLONE[kind], 0);
  check("unshare", c.symbols.unshare(flags), kinds.join(" "));
}

/**
 * Moves this thread into the namespace at `path`, such as /proc/1/ns/net.
 *
 * @throws {SyscallError} EINVAL.
 */
export function enterNamespace(path: string): void {
  using namespace = Fd.open(path);
  check("setns", c.symbols.setns(namespace.number, 0), path);
}
