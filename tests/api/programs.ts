/** Runs the third-party programs that test our servers. */

/** The arguments with which Deno runs buf. */
export const BUF: readonly string[] = ["run", "-A", "--quiet", "npm:@bufbuild/buf@1.74.0"];

/** Runs a program in `cwd`. Returns its exit code and all of its output. */
export async function runIn(
  cwd: string,
  program: string,
  args: string[],
): Promise<{ code: number; text: string }> {
  const options = { args, cwd, stdin: "null" } as const;
  const { code, stdout, stderr } = await new Deno.Command(program, options).output();
  const decoder = new TextDecoder();
  return { code, text: decoder.decode(stdout) + decoder.decode(stderr) };
}

/** Returns the reason to skip a test that needs Go, if there is one. */
export async function missingGo(): Promise<string | undefined> {
  const result = await runIn(".", "go", ["version"]).catch(() => undefined);
  return result?.code === 0 ? undefined : "needs go";
}
