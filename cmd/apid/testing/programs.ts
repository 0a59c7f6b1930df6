/**
 * Processes for tests: apid with the flags that it has on a node, and a machine service.
 *
 * @module
 */
import { dirname } from "node:path";
import { fileURLToPath } from "node:url";
import { type Role, V8_FLAGS } from "$lib/role/mod.ts";
import type { Identity } from "$lib/grpc/mod.ts";
import { until } from "$lib/grpc/testing.ts";

const ROOT = fileURLToPath(new URL("../../../", import.meta.url));

type Environment = Record<string, string>;

export class Program implements AsyncDisposable {
  readonly #child: Deno.ChildProcess;
  readonly #stdin: WritableStreamDefaultWriter<Uint8Array>;
  readonly #output: Promise<void>;
  log = "";

  constructor([program = "", ...args]: readonly string[], env: Environment = {}) {
    this.#child = new Deno.Command(program, {
      args,
      cwd: ROOT,
      env,
      stdin: "piped",
      stdout: "null",
      stderr: "piped",
    }).spawn();
    this.#stdin = this.#child.stdin.getWriter();
    this.#output = this.#read();
  }

  get status(): Promise<Deno.CommandStatus> {
    return this.#child.status;
  }

  get pid(): number {
    return this.#child.pid;
  }

  async line(value: unknown): Promise<void> {
    await this.#stdin.write(new TextEncoder().encode(`${JSON.stringify(value)}\n`));
  }

  async kill(signal: Deno.Signal): Promise<void> {
    this.#child.kill(signal);
    await this.#child.status;
  }

  /** Closes stdin, which stops a daemon. Returns the exit code. */
  async stop(): Promise<number> {
    await this.#stdin.close();
    return (await this.#child.status).code;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    try {
      this.#child.kill("SIGKILL");
    } catch (error) {
      if (!(error instanceof TypeError)) throw error;
    }
    await this.#child.status;
    await this.#stdin.abort().catch(() => {});
    await this.#output;
  }

  async #read(): Promise<void> {
    const decoder = new TextDecoder();
    for await (const chunk of this.#child.stderr) this.log += decoder.decode(chunk);
  }
}

/** A machine service whose version is the ID of its process. */
const MACHINE = `
import { serveUnix } from "$lib/grpc/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
await serveUnix(Deno.args[0], (router) => router.service(MachineService, {
  version: () => ({ messages: [{ version: { tag: String(Deno.pid) } }] }),
  async *events(_, { signal }) {
    for (let at = 0; !signal.aborted; at++) {
      yield { id: String(at) };
      await new Promise((resolve) => setTimeout(resolve, 20));
    }
  },
}));
console.error("ready");
`;

async function started(
  { args, env = {} }: { args: string[]; env?: Environment | undefined },
  ready: RegExp,
  first?: unknown,
): Promise<Program> {
  const program = new Program(args, env);
  if (first !== undefined) await program.line(first);
  await until(`ready: ${args.join(" ")}\n${program.log}`, () => ready.test(program.log), 120_000);
  return program;
}

/** The test runner puts the path of a compiled node program here. */
export const NODE_VARIABLE = "TEST_NODE";

/** Returns a role's command line for the compiled program, or undefined in a portable test run. */
export function compiledRole(role: Role, args: readonly string[]): string[] | undefined {
  const program = Deno.env.get(NODE_VARIABLE);
  if (program === undefined) return undefined;
  // Without TMPDIR, the program would read its code cache from the shared /tmp.
  return ["/usr/bin/env", `TMPDIR=${dirname(program)}`, program, role, ...args];
}

/** Returns the command line that runs a role, from the sources unless the run is a compiled one. */
export function roleLine(role: Role, args: readonly string[]): string[] {
  const flags = ["--quiet", "--no-prompt", `--v8-flags=${V8_FLAGS.join(",")}`];
  return compiledRole(role, args) ??
    [Deno.execPath(), "run", "-A", ...flags, `${ROOT}cmd/node/main.ts`, role, ...args];
}

/** Starts a machine service on `machined.sock` in `folder`. */
export async function spawnMachineService(folder: string, env?: Environment): Promise<Program> {
  await Deno.writeTextFile(`${folder}/machine.ts`, MACHINE);
  const config = ["--config", `${ROOT}deno.json`];
  const script = [`${folder}/machine.ts`, `${folder}/machined.sock`];
  const args = [Deno.execPath(), "run", "-A", "--quiet", ...config, ...script];
  return await started({ args, env }, /ready/);
}

/**
 * Starts apid on a free port. The sockets of the components are in `folder`. `mode` is the API that
 * it serves: the node's own, or that of maintenance mode.
 */
export function spawnApid(
  folder: string,
  identity: Identity,
  { env, mode = "node" }: { env?: Environment; mode?: "node" | "maintenance" } = {},
): Promise<Program> {
  const args = ["--host", "127.0.0.1", "--port", "0", "--socket", `${folder}/apid.sock`];
  args.push("--router-socket", `${folder}/routerd.sock`);
  for (const name of ["machined", "maintenance", "networkd", "timed"]) {
    args.push(`--${name}`, `${folder}/${name}.sock`);
  }
  return started({ args: roleLine("apid", args), env }, /API listening on/, { mode, identity });
}

export function portOf(apid: Program): number {
  return Number(/API listening on 127\.0\.0\.1:(\d+)/.exec(apid.log)?.[1]);
}
