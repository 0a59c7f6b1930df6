/** Declares boot tests: skipped with a reason if the host cannot run them, and selected by size. */
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { qemuProgram } from "../../cmd/talosctl/cluster/hardware.ts";
import { type CaseSize, hasCases, markedSizes } from "../runner/sizes.ts";

/** Returns why this host cannot boot the image, or undefined if it can. */
function missing(): string | undefined {
  const qemu = qemuProgram(HOST_ARCH.name);
  try {
    new Deno.Command(qemu, {
      args: ["--version"],
      stdout: "null",
      stderr: "null",
    }).outputSync();
  } catch {
    return `${qemu} is not installed`;
  }
  return imageSkipReason();
}

/** Returns why there is no image to test, or undefined. */
export function imageSkipReason(): string | undefined {
  try {
    Deno.statSync(new URL("../../dist/manifest.json", import.meta.url));
  } catch {
    return "dist/ holds no image, run `deno task image`";
  }
  return undefined;
}

/** Returns why a test of kernel modules does not apply to the built image, or undefined. */
export function lacksModules(): string | undefined {
  if (imageSkipReason() !== undefined) return undefined;
  const manifest = Deno.readTextFileSync(new URL("../../dist/manifest.json", import.meta.url));
  const { flavor } = JSON.parse(manifest);
  return flavor === "hardened" ? "the flavor hardened has no kernel modules" : undefined;
}

const skipReason = missing();
/** Whether this run includes the long tests. */
const long = Deno.env.get("TEST_SIZE") === "long";

/** Requirements and size of a boot test. */
export interface Needs {
  /**
   * `all` (default) runs unless `TEST_SIZE` is `long`, and `long` runs only then. `every` runs in
   * both cases, for a test that others depend on.
   */
  readonly size?: "all" | "long" | "every";
  /** Another reason to skip the test, such as a missing program. */
  readonly unless?: string | undefined;
  /**
   * Whether the later tests in the file depend on this one, usually because it boots their machine.
   */
  readonly startsMachine?: boolean;
}

/** Name of the test that failed to start the machine of this file. */
let failedSetup: string | undefined;

/** The runner trusts the mark `@size` of a file, so it must cover each test. */
function checkMark(name: string, cases: CaseSize): void {
  const source = Deno.readTextFileSync(new URL(Deno.mainModule));
  const sizes = markedSizes(Deno.mainModule, source) ?? ["all"];
  if (hasCases(sizes, cases)) return;
  const missing = cases === "long" ? '"long"' : '"ci" or "all"';
  throw new TypeError(`Cannot declare "${name}": add ${missing} to "// @size" in its file`);
}

/** Declares a test that needs QEMU. */
export function bootTest(name: string, fn: () => Promise<void>, needs: Needs = {}): void {
  declareTest(name, fn, { ...needs, unless: skipReason ?? needs.unless });
}

/**
 * Declares a test of nodes. The tests of a file share machines, so Deno's leak checks are off. If
 * the machine of a file does not start, its later tests fail at once instead of each waiting for
 * it.
 */
export function declareTest(name: string, fn: () => Promise<void>, needs: Needs = {}): void {
  const { size = "all" } = needs;
  if (size !== "every" && (size === "long") !== long) return;
  if (size !== "every") checkMark(name, size);
  const reason = needs.unless;
  Deno.test({
    name: reason === undefined ? name : `${name} (skipped: ${reason})`,
    ignore: reason !== undefined,
    sanitizeOps: false,
    sanitizeResources: false,
    async fn() {
      if (failedSetup !== undefined) throw new Error(`Cannot test: "${failedSetup}" failed`);
      if (needs.startsMachine) failedSetup = name;
      await fn();
      if (needs.startsMachine) failedSetup = undefined;
    },
  });
}
