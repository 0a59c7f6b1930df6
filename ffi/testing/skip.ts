/**
 * Skips tests that the host cannot run. Unlike testing.ts, it loads without libc, so also on macOS
 * and Windows.
 */

/** The function of a test. */
export type Body = (t: Deno.TestContext) => void | Promise<void>;

/** Returns whether a program exists, given its name or its absolute path. */
export function hasProgram(name: string): boolean {
  if (name.startsWith("/")) return exists(name);
  const path = `${Deno.env.get("PATH") ?? ""}:/usr/sbin:/sbin`;
  return path.split(":").some((dir) => dir !== "" && exists(`${dir}/${name}`));
}

/** Returns whether `path` exists and is accessible. */
export function exists(path: string): boolean {
  try {
    Deno.lstatSync(path);
    return true;
  } catch {
    return false;
  }
}

/** Defines a test that is skipped if `missing` names something the host lacks. */
export function testUnless(missing: string | undefined | false, name: string, fn: Body): void {
  const suffix = missing ? ` (skipped: ${missing})` : "";
  Deno.test({ name: `${name}${suffix}`, ignore: Boolean(missing), fn });
}

/** Returns "needs PROGRAM" for the first of `programs` that is not installed. */
export function lacksProgram(...programs: string[]): string | undefined {
  const missing = programs.find((program) => !hasProgram(program));
  return missing && `needs ${missing}`;
}

/** Returns "needs PATH" for the first of `paths` that does not exist. */
export function lacksPath(...paths: string[]): string | undefined {
  const missing = paths.find((path) => !exists(path));
  return missing && `needs ${missing}`;
}
