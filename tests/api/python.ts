import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { cacheDirectory, exclusively } from "$lib/files/host_cache.ts";
import { exists } from "$lib/files/mod.ts";

/** Result of the Python client for one case. */
interface CaseResult {
  readonly case: string;
  readonly pass: boolean;
  /** Name of the gRPC status code, such as `OK` or `UNAVAILABLE`. */
  readonly code: string;
  /** Reason for the failure, or the message of the status. */
  readonly detail: string;
  readonly messages: number;
  readonly bytes: number;
  readonly firstMs: number | null;
  readonly totalMs: number;
}

/** A Python client based on grpcio. */
export interface PythonClient {
  /** Runs `client.py` with a command and its options. Returns one result per case. */
  run(command: string, options: readonly string[]): Promise<CaseResult[]>;
}

/** Asserts that at least this number of cases ran, and that all succeeded. */
export function allPass(results: readonly CaseResult[], atLeast: number): void {
  const failed = results.filter(({ pass }) => !pass).map((one) => `${one.case}: ${one.detail}`);
  assert.deepEqual(failed, []);
  assert.ok(results.length >= atLeast, `${results.length} cases ran, not ${atLeast}`);
}

const ROOT = fileURLToPath(new URL("../../", import.meta.url));
const HERE = join(ROOT, "tests/api");
const CACHE = join(cacheDirectory(Deno.env.toObject()), "conformance");
const PROTOS = [
  "common/common",
  "inspect/inspect",
  "machine/machine",
  "network/network",
  "resource/resource",
  "time/time",
];

/** Returns why the client cannot be installed on this host, or undefined if it can. */
export function pythonMissing(): string | undefined {
  try {
    const { success } = new Deno.Command("python3", {
      args: ["-c", "import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 10))"],
      stdout: "null",
      stderr: "null",
    }).outputSync();
    return success ? undefined : "python3 is older than 3.10 or has no venv module";
  } catch {
    return "python3 is not installed";
  }
}

/**
 * Installs the client: pinned packages in a virtual environment, and descriptors of the .proto
 * files.
 */
export async function pythonClient(): Promise<PythonClient> {
  const python = await environment();
  const descriptors = await compileProtos(python);
  return {
    async run(command, options) {
      const args = [join(HERE, "client.py"), command, "--descriptors", descriptors, ...options];
      const { code, stdout, stderr } = await output(python, args);
      if (code > 1) throw new Error(`Cannot run client.py ${command}: ${stderr.slice(-2_000)}`);
      const lines = stdout.split("\n").filter((line) => line !== "");
      if (lines.length === 0 || (code === 1 && /^Traceback/m.test(stderr))) {
        throw new Error(`Cannot run client.py ${command}: ${stderr.slice(-2_000)}`);
      }
      return lines.map((line) => JSON.parse(line) as CaseResult);
    },
  };
}

/**
 * Returns the interpreter of the virtual environment. It is created once for each set of pinned
 * packages.
 */
async function environment(): Promise<string> {
  // Other working copies use the same cache.
  return await exclusively(join(CACHE, "lock"), makeEnvironment);
}

async function makeEnvironment(): Promise<string> {
  const requirements = join(HERE, "requirements.txt");
  const digest = createHash("sha256").update(await Deno.readTextFile(requirements)).digest("hex");
  const dir = join(CACHE, `venv-${digest.slice(0, 12)}`);
  const python = join(dir, "bin/python");
  // Written last, so that an incomplete environment is created again.
  const ready = join(dir, "ready");
  if (await exists(ready)) return python;
  await Deno.remove(dir, { recursive: true }).catch(() => {});
  await Deno.mkdir(CACHE, { recursive: true });
  await must("python3", ["-m", "venv", dir]);
  const pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-input"];
  await must(python, [...pip, "--only-binary", ":all:", "--requirement", requirements]);
  await Deno.writeTextFile(ready, "");
  return python;
}

async function compileProtos(python: string): Promise<string> {
  const proto = join(ROOT, "proto");
  const inputs = PROTOS.map((name) => join(proto, `${name}.proto`));
  const digest = createHash("sha256");
  for (const input of inputs) digest.update(await Deno.readFile(input));
  const file = join(CACHE, `descriptors-${digest.digest("hex").slice(0, 12)}.bin`);
  const args = ["-m", "grpc_tools.protoc", `--proto_path=${proto}`, "--include_imports"];
  const temporary = `${file}.${crypto.randomUUID()}`;
  await must(python, [...args, `--descriptor_set_out=${temporary}`, ...inputs]);
  await Deno.rename(temporary, file);
  return file;
}

async function must(command: string, args: string[]): Promise<void> {
  const { code, stderr } = await output(command, args);
  if (code !== 0) throw new Error(`Cannot set up Python client: ${command}: ${stderr.trim()}`);
}

async function output(
  command: string,
  args: string[],
): Promise<{ code: number; stdout: string; stderr: string }> {
  const { code, stdout, stderr } = await new Deno.Command(command, {
    args,
    env: { PYTHONDONTWRITEBYTECODE: "1" },
  }).output();
  const text = (bytes: Uint8Array): string => new TextDecoder().decode(bytes);
  return { code, stdout: text(stdout), stderr: text(stderr) };
}
