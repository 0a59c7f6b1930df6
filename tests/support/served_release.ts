/** The registry of `talosctl serve` on loopback, and skopeo as its client. */
import { join } from "node:path";
import { testProgram } from "$lib/files/test_programs.ts";
import { freePort } from "$lib/ports/mod.ts";
import { run } from "../../mkimage/tools.ts";
import { until } from "./node.ts";

/** Starts the command. It gets the command line of talosctl, and an environment with `HOME`. */
export async function serveRelease(
  [[program = "", ...args], env]: readonly [readonly string[], Record<string, string>],
  { directory, key }: { readonly directory: string; readonly key: string },
): Promise<{ port: number; pid: number; ca: string } & AsyncDisposableStack> {
  const port = freePort();
  args.push("serve", directory, "--key", key, "--boot=false");
  args.push("--address", "127.0.0.1", "--port", `${port}`);
  await using all = new AsyncDisposableStack();
  const { pid } = all.use(new Deno.Command(program, { args, env, stdin: "null" }).spawn());
  const request = ["-sSfk", "--noproxy", "*", `https://127.0.0.1:${port}/v2/`];
  await until(async () => void await run("curl", request), 120_000);
  const keyFile = await Deno.readTextFile(join(env.HOME!, ".talos", "serve.key"));
  const ca = keyFile.slice(keyFile.indexOf("-----BEGIN CERTIFICATE"));
  return Object.assign(all.move(), { port, pid, ca });
}

/** Returns the name for skopeo of an image in a mirror on loopback. */
export function mirrored(image: string, port: number): string {
  return image.replace(/^[^/]+/, `docker://127.0.0.1:${port}`).replace(/@.*/, "");
}

/** skopeo checks the digest of everything that it copies. */
export async function skopeoCopy(from: string, to: string): Promise<void> {
  await run(testProgram("skopeo"), [
    ...["copy", "--quiet", "--insecure-policy", "--all", "--preserve-digests"],
    ...["--src-tls-verify=false", "--dest-tls-verify=false", from, to],
  ]);
}
