/** The registry of `talosctl serve` on loopback, and skopeo as its client. */
import assert from "node:assert/strict";
import { freePort } from "$lib/ports/mod.ts";
import { RegistryClient } from "../../mkimage/registry/client.ts";
import { run } from "../../mkimage/tools.ts";
import { until } from "./node.ts";

/** Starts the command. `talosctl` is its command line without arguments, and its environment. */
export async function serveRelease(
  [[program = "", ...args], env]: readonly [readonly string[], Record<string, string>],
  { directory, key }: { readonly directory: string; readonly key: string },
): Promise<{ port: number; pid: number } & AsyncDisposableStack> {
  const port = freePort();
  args.push("serve", directory, "--key", key, "--boot=false");
  args.push("--address", "127.0.0.1", "--port", `${port}`);
  await using all = new AsyncDisposableStack();
  const { pid } = all.use(new Deno.Command(program, { args, env, stdin: "null" }).spawn());
  using client = new RegistryClient(`http://127.0.0.1:${port}`);
  await until(async () => assert.ok(await client.answers()), 120_000);
  return Object.assign(all.move(), { port, pid });
}

/** Returns the name for skopeo of an image in a mirror on loopback. */
export function mirrored(image: string, port: number): string {
  return image.replace(/^[^/]+/, `docker://127.0.0.1:${port}`).replace(/@.*/, "");
}

/** skopeo checks the digest of everything that it copies. */
export async function skopeoCopy(from: string, to: string): Promise<void> {
  await run("skopeo", [
    ...["copy", "--quiet", "--insecure-policy", "--all", "--preserve-digests"],
    ...["--src-tls-verify=false", "--dest-tls-verify=false", from, to],
  ]);
}
