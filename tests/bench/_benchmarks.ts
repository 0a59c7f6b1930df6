import { join } from "node:path";
import { textLines } from "$lib/service/mod.ts";

/** A program to run, and its time limit. */
interface LimitedRun {
  /** Arguments of the runtime. */
  readonly args: readonly string[];
  readonly env?: Record<string, string>;
  readonly limitMs: number;
  readonly onLine: (line: string) => void;
}

/**
 * Time between SIGTERM and SIGKILL, in which the program can remove its files and stop its
 * machines.
 */
const GRACE_MS = 5_000;

/**
 * Runs a program until it exits. After the time limit, ends it and all processes that it started.
 * Returns the reason for a failure.
 */
export async function runLimited(
  { args, env = {}, limitMs, onLine }: LimitedRun,
): Promise<string | undefined> {
  const child = new Deno.Command(Deno.execPath(), {
    args: [...args],
    env,
    stdin: "null",
    stdout: "piped",
    // The child gets its own process group, whose ID is its PID.
    detached: true,
  }).spawn();
  let timedOut = false;
  const signal = (name: Deno.Signal) => {
    try {
      Deno.kill(-child.pid, name);
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    }
  };
  const timers = [
    setTimeout(() => {
      timedOut = true;
      signal("SIGTERM");
    }, limitMs),
    setTimeout(() => signal("SIGKILL"), limitMs + GRACE_MS),
  ];
  // Ctrl-C in a terminal only reaches the terminal's foreground process group.
  const interrupt = () => {
    signal("SIGKILL");
    Deno.exit(130);
  };
  Deno.addSignalListener("SIGINT", interrupt);
  for await (const line of textLines(child.stdout)) onLine(line);
  const { success, code } = await child.status;
  Deno.removeSignalListener("SIGINT", interrupt);
  for (const timer of timers) clearTimeout(timer);
  if (timedOut) return `was stopped after its limit of ${limitMs / 60_000} minutes`;
  return success ? undefined : `failed with exit code ${code}`;
}

/** Benchmarks that measure the built image. */
const IMAGE_BENCHMARKS: readonly string[] = [
  "boot",
  "cluster",
  "disk",
  "gaps",
  "image",
  "memory",
  "pods",
  "registry",
  "rest",
  "scale",
  "start",
  "talos",
  "waits",
  "why",
];

/**
 * Returns why these benchmarks cannot run, or undefined. `dist` is the directory of the built
 * image.
 */
export async function missingImage(
  names: readonly string[],
  dist: string,
): Promise<string | undefined> {
  const affected = names.filter((name) => IMAGE_BENCHMARKS.includes(name));
  const isBuilt = await Deno.stat(join(dist, "manifest.json")).then(() => true, () => false);
  if (affected.length === 0 || isBuilt) return undefined;
  return `Cannot run ${affected.join(", ")}: there is no image; build it with "deno task image"`;
}

/**
 * Returns the names of the benchmarks in a folder. Excludes private files, tests and the runner.
 */
export function benchmarkNames(files: readonly string[]): string[] {
  return files
    .filter((name) => name.endsWith(".ts") && !name.startsWith("_") && !name.endsWith("_test.ts"))
    .filter((name) => name !== "main.ts")
    .map((name) => name.slice(0, -".ts".length))
    .sort();
}

/**
 * Adds the benchmark's name to its JSON line. Returns undefined if the line is not a JSON object.
 */
export function labelled(name: string, line: string): string | undefined {
  try {
    const value: unknown = JSON.parse(line);
    if (typeof value !== "object" || value === null || Array.isArray(value)) return undefined;
    return JSON.stringify({ bench: name, ...value });
  } catch (error) {
    if (error instanceof SyntaxError) return undefined;
    throw error;
  }
}
