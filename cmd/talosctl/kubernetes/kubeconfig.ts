/** Downloads the admin kubeconfig, and merges it into the user's file. */
import { join } from "node:path";
import { unpackTar } from "modern-tar";
import { statIfPresent } from "$lib/files/mod.ts";
import {
  checkedKubeconfig,
  mergeKubeconfig,
  type NameConflictAction,
  type Rename,
} from "$lib/kube/kubeconfig.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { lockFile, replaceFile } from "$lib/talosconfig/mod.ts";
import { fileReason, readText } from "../files.ts";
import type { Client } from "../client/client.ts";
import { failureOf, NodesError } from "../client/errors.ts";
import { findTalosControlPlane } from "../client/talos_control_plane.ts";
import type { Host } from "../host.ts";

/** Size limit of the archive, packed and unpacked. A kubeconfig is much smaller. */
const MAX_BYTES = 1024 * 1024;

/** Downloads the admin kubeconfig from a control plane. @throws {Error} if there is none */
export async function fetchKubeconfig(client: Client, timeoutMs = 60_000): Promise<string> {
  try {
    return await download(client.withSignal(client.signal), timeoutMs);
  } catch (error) {
    if (failureOf("", error).talosVersion === undefined) throw error;
    const controlPlane = await findTalosControlPlane([client]);
    if (!controlPlane) throw error;
    return await download(controlPlane.client, timeoutMs);
  }
}

async function download(client: Client, timeoutMs: number): Promise<string> {
  const parts: Uint8Array<ArrayBuffer>[] = [];
  let size = 0;
  for await (
    const { message } of client.stream(MachineService.method.kubeconfig, {}, { timeoutMs })
  ) {
    size += message.bytes.length;
    if (size > MAX_BYTES) throw new Error("Cannot read the kubeconfig: the response is too large");
    parts.push(new Uint8Array(message.bytes));
  }
  if (client.failures.length > 0) throw new NodesError(client.failures);
  let unpacked = 0;
  const limit = new TransformStream<Uint8Array<ArrayBuffer>, Uint8Array<ArrayBuffer>>({
    transform(chunk, controller) {
      // gzip compresses zeros to a thousandth, so the limit of the response is not enough.
      if ((unpacked += chunk.length) <= MAX_BYTES) controller.enqueue(chunk);
      else controller.error(new Error("the archive is too large"));
    },
  });
  const zipped = new Blob(parts).stream().pipeThrough(new DecompressionStream("gzip"));
  const entries = await unpackTar(zipped.pipeThrough(limit)).catch((cause) => {
    const state = unpacked > MAX_BYTES ? "too large" : "not a tar.gz archive";
    throw new Error(`Cannot read the kubeconfig: the response is ${state}`, { cause });
  });
  const found = entries.find(({ header }) => header.name === "kubeconfig")?.data;
  if (!found) throw new Error("Cannot read the kubeconfig: it is missing from the archive");
  return checkedKubeconfig(new TextDecoder().decode(found));
}

/** Returns the default path of kubectl: the first file in $KUBECONFIG, or ~/.kube/config. */
export function defaultKubeconfigPath({ env, home }: Pick<Host, "env" | "home">): string {
  const separator = Deno.build.os === "windows" ? ";" : ":";
  const [first] = (env.KUBECONFIG ?? "").split(separator).filter((path) => path !== "");
  return first ?? join(home, ".kube", "config");
}

/** Merges `kubeconfig` into a file. Returns renamed entries and the name of the new context. */
export async function mergeIntoFile(
  path: string,
  kubeconfig: string,
  options: { contextName?: string; onConflict(subject: string): Promise<NameConflictAction> },
): Promise<{ renames: Rename[]; context: string }> {
  const { contextName = "", onConflict } = options;
  let merged: { renames: Rename[]; context: string } = { renames: [], context: "" };
  try {
    await changeKubeconfig(path, async (base) => {
      const { text, ...result } = await mergeKubeconfig(base, kubeconfig, {
        contextName,
        onConflict: (component, name) => onConflict(`${component} "${name}"`),
      });
      merged = result;
      return text;
    });
    return merged;
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    throw new SyntaxError(`${error.message} (in "${path}")`, { cause: error });
  }
}

/**
 * Replaces the text of a kubeconfig by the result of `change`. A missing file has an empty text.
 * `change` may ask the user, so the file is locked only while it is replaced. If another process
 * has changed it meanwhile, `change` is called again with the new text.
 */
export async function changeKubeconfig(
  path: string,
  change: (text: string) => string | Promise<string>,
): Promise<void> {
  for (;;) {
    const before = await statIfPresent(path) ? await readText(path) : "";
    const after = await change(before);
    if (after === before) return;
    try {
      using _file = await lockFile(Deno, path);
      if (await Deno.readTextFile(path) === before) return await replaceFile(Deno, path, after);
    } catch (cause) {
      throw new Error(`Cannot write "${path}": ${fileReason(cause)}`, { cause });
    }
  }
}

/** Formats a renamed entry like `config merge`. */
export function renameLine({ component, from, to }: Rename): string {
  return `renamed ${component} "${from}" -> "${to}"`;
}
