/**
 * Recognizes nodes that run Talos. Any worker can claim that, so the claim must only ever take
 * something away from a node: talosctl then sends it no changes and no calls for other nodes.
 */
import type { DescMethod } from "@bufbuild/protobuf";
import { frameOf, type Peer } from "$lib/grpc/mod.ts";
import type { MachineService, Version } from "$proto/machine/machine_pb.ts";
import type { Connection } from "./balancer.ts";
import type { NodeFailure } from "./errors.ts";
import { sendCall } from "./send.ts";

/** The timeout for reading a node's version. */
export const VERSION_MS = 10_000;

/**
 * The methods that change a node or carry a configuration, apart from those that only control
 * planes get. Talos would accept most of them, but without our checks and trials.
 */
const CHANGING_METHODS: ReadonlySet<string> = new Set([
  "ApplyConfiguration",
  "BlockDeviceWipe",
  "Check",
  "ImagePull",
  "Reboot",
  "Reset",
  "Restart",
  "Rollback",
  "ServiceRestart",
  "ServiceStart",
  "ServiceStop",
  "Shutdown",
  "Try",
  "Upgrade",
]);

export function changesNode({ name }: DescMethod): boolean {
  return CHANGING_METHODS.has(name);
}

/** Returns the Talos version, or undefined for our nodes, whose runtime isn't Go. */
export function talosVersionOf({ version }: Version): string | undefined {
  if (!version?.goVersion.startsWith("go")) return undefined;
  return /^v\d[\w.+-]{0,40}$/.test(version.tag) ? version.tag : "(unknown version)";
}

/** Returns the failure of a call that a Talos node can't serve, or must not get. */
export function talosFailure(
  node: string,
  talosVersion: string,
  status: NodeFailure["status"] = "Unimplemented",
): NodeFailure {
  const reason = `the node runs Talos ${talosVersion}; use Talos' own talosctl instead`;
  return { node, reason, status, talosVersion };
}

/** Loads the method on demand, so that commands for other services start faster. */
export async function versionMethod(): Promise<typeof MachineService.method.version> {
  return (await import("$proto/machine/machine_pb.ts")).MachineService.method.version;
}

const VERSIONS = new WeakMap<Peer, string | undefined>();

/** Returns the Talos version of the server on a connection, if any. It's asked only once. */
export async function talosVersionAt(
  connection: Connection,
  signal: AbortSignal,
): Promise<string | undefined> {
  const { peer } = connection;
  if (!peer || peer.isControlPlane) return undefined;
  if (VERSIONS.has(peer)) return VERSIONS.get(peer);
  const method = await versionMethod();
  const body = frameOf(new Uint8Array());
  const request = { method, body, headers: {}, timeoutMs: VERSION_MS, signal };
  try {
    for await (const { message } of sendCall({ connection }, [], request)) {
      VERSIONS.set(peer, message.messages.map(talosVersionOf)[0]);
    }
  } catch {
    // The call that follows reports what is wrong with the node.
  }
  return VERSIONS.get(peer);
}
