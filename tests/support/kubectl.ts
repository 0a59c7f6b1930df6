/** Runs kubectl as a user does. */

/** Result of a command. */
export interface KubectlRun {
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}

/**
 * The first `apply` waits about a minute while an emulated API server builds its OpenAPI document.
 */
const REQUEST_TIMEOUT = "300s";

/** kubectl with a kubeconfig. */
export class Kubectl {
  constructor(readonly program: string, readonly kubeconfig: string) {}

  /** Runs a command. `input` is its standard input. */
  async run(args: readonly string[], input?: string): Promise<KubectlRun> {
    const child = new Deno.Command(this.program, {
      args: ["--kubeconfig", this.kubeconfig, "--request-timeout", REQUEST_TIMEOUT, ...args],
      stdin: input === undefined ? "null" : "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
    const ended = child.output();
    if (input !== undefined) await write(child.stdin, input);
    const { code, stdout, stderr } = await ended;
    const decoder = new TextDecoder();
    return { code, stdout: decoder.decode(stdout), stderr: decoder.decode(stderr) };
  }

  /**
   * Runs a command and returns its standard output.
   *
   * @throws {Error} if it fails
   */
  async print(args: readonly string[], input?: string): Promise<string> {
    const { code, stdout, stderr } = await this.run(args, input);
    if (code !== 0) throw new Error(`kubectl ${args.join(" ")} exited with ${code}: ${stderr}`);
    return stdout;
  }

  /** Returns an object or a list from `kubectl get` as JSON. */
  // deno-lint-ignore no-explicit-any
  async get(...args: string[]): Promise<any> {
    return JSON.parse(await this.print(["get", ...args, "-o", "json"]));
  }

  /** Creates or updates objects. */
  apply(...objects: readonly unknown[]): Promise<string> {
    const list = { apiVersion: "v1", kind: "List", items: objects };
    return this.print(["apply", "-f", "-"], JSON.stringify(list));
  }
}

async function write(stdin: WritableStream<Uint8Array>, text: string): Promise<void> {
  const writer = stdin.getWriter();
  await writer.write(new TextEncoder().encode(text));
  await writer.close();
}
