/** Causes failures on container nodes, and asks `talosctl why` about them. */
import assert from "node:assert/strict";
import { applyPatch, type PatchOperation } from "$lib/config/mod.ts";
import { type DiagnosisWithHistory, isSerious } from "$lib/diagnosis/mod.ts";
import { hoursMs, issueServerLeaf, type PemPair, sans, tlsKey } from "$lib/pki/mod.ts";
import type { ProblemCode } from "$lib/problems/mod.ts";
import { run } from "../../cmd/talosctl/cluster/containers/host_tools.ts";
import { blocksAllClear, type Unchecked } from "../../cmd/talosctl/nodes/unchecked.ts";
import { say } from "../support/served_images.ts";
import { type ContainerCluster, eventually } from "./containers.ts";

/** The address of this host in the network of a cluster. */
export const HOST = "10.0.2.2";
const CASE_MS = Number(Deno.env.get("WHY_CASE_MS") ?? 150_000);
/** A new cause counts after this time. Waiting for each grace period would take many minutes. */
const STABLE_SECONDS = 10;

/** Runs `talosctl why` for a node, or for the whole cluster. Checks its exit status. */
export async function why(
  cluster: ContainerCluster,
  ...args: string[]
): Promise<DiagnosisWithHistory> {
  const { code, stdout, stderr } = await cluster.user.run(["why", "-o", "json", ...args]);
  assert.ok(stdout.startsWith("{"), stderr);
  const diagnosis: DiagnosisWithHistory & { unchecked: Unchecked[] } = JSON.parse(stdout);
  const withoutProblem = diagnosis.unchecked.some(blocksAllClear) ? 1 : 0;
  assert.equal(code, diagnosis.causes.some(isSerious) ? 2 : withoutProblem);
  return diagnosis;
}

/** Returns the flags that select a node without a detour through another. */
export function at(cluster: ContainerCluster, node: string): string[] {
  const { address } = cluster.node(node);
  return ["-e", address, "-n", address];
}

/** Waits until `why` names `code` first. Without a code, until it finds no problem. */
export async function expectCause(
  cluster: ContainerCluster,
  node: string,
  code: ProblemCode | undefined,
  args = at(cluster, node),
): Promise<void> {
  const startMs = performance.now();
  let detail = "";
  await eventually(async () => {
    const { causes } = await why(cluster, ...args);
    const [first] = causes;
    detail = first?.detail ?? "";
    assert.equal(first?.code, code, JSON.stringify(causes));
    assert.ok(!first || first.confirmed || (first.ageSeconds ?? 0) >= STABLE_SECONDS);
  }, CASE_MS).catch(async (cause) => {
    say(`${code} is not named: ${cause.message}`);
    const tail = (await cluster.console(node)).split("\n").slice(-20).join("\n");
    throw new Error(`why does not name ${code} on ${node}: ${cause.message}\n${tail}`);
  });
  say(
    `${code ?? "no problem"} after ${
      Math.round((performance.now() - startMs) / 1_000)
    } s ${detail}`,
  );
}

/** Prints the console and the problems of a node, and throws `error` again. */
export async function explain(
  cluster: ContainerCluster,
  node: string,
  error: unknown,
): Promise<never> {
  say(String(error));
  say((await cluster.console(node)).split("\n").slice(-40).join("\n"));
  say((await cluster.user.run(["why", ...at(cluster, node)])).stdout);
  throw error;
}

/** Runs a program in the namespaces of the cluster. */
export async function inside(cluster: ContainerCluster, ...command: string[]): Promise<void> {
  const [program = "", ...args] = await cluster.containers.inside(...command);
  await run(program, ...args);
}

/** Drops the packets to a node that match one of these expressions of nftables, until disposed. */
export async function dropPackets(
  cluster: ContainerCluster,
  node: string,
  ...matches: string[]
): Promise<AsyncDisposable> {
  const nft = async (commands: string) => {
    const { code, stderr } = await cluster.onNode(node, ["/usr/sbin/nft", commands]);
    assert.equal(code, 0, stderr);
  };
  const rules = matches.map((match) => `${match} drop;`).join(" ");
  await nft(`table inet test { chain input { type filter hook input priority -10; ${rules} }; }`);
  return { [Symbol.asyncDispose]: () => nft("delete table inet test") };
}

/** Returns the operation that sets a value. */
export function set(path: string, value: unknown): PatchOperation {
  return { op: "add", path, value } as PatchOperation;
}

/**
 * Boots a node with its first configuration and this patch. A change through the API would be
 * refused or rolled back.
 */
export async function bootWith(
  cluster: ContainerCluster,
  node: string,
  patch: readonly PatchOperation[],
  whileOff: () => Promise<unknown> = () => Promise.resolve(),
): Promise<void> {
  await cluster.kill(node);
  const text = applyPatch(await Deno.readTextFile(cluster.configFile(node)), patch);
  await Deno.writeTextFile(`${cluster.path(node, "state")}/config.yaml`, text);
  await whileOff();
  await cluster.start(node);
}

/** How a `HostServer` answers. Without a CA it has no TLS. */
export interface Behavior {
  readonly ca?: PemPair;
  readonly status?: number;
  readonly name?: string;
  /** How long after now its certificate is issued. */
  readonly hours?: number;
}

/** A server on this host. Nodes reach it if their first configuration has `patch`. */
export class HostServer implements AsyncDisposable {
  readonly #port: number;
  #server: Deno.HttpServer | undefined;
  #stop = new AbortController();

  constructor() {
    using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
    this.#port = listener.addr.port;
  }

  get host(): string {
    return `${HOST}:${this.#port}`;
  }

  get patch(): PatchOperation {
    return set("/machine/env", { SERVER_OF_THE_TEST: `https://${this.host}` });
  }

  /** Replaces the server. */
  async behave({ ca, status = 404, name = HOST, hours = 0 }: Behavior): Promise<void> {
    await this.close();
    const now = new Date(Date.now() + hoursMs(hours));
    const leaf = ca &&
      await issueServerLeaf({ ca, sans: sans([name]), now, lifetimeMs: hoursMs(1) });
    this.#stop = new AbortController();
    this.#server = Deno.serve({
      hostname: "127.0.0.1",
      port: this.#port,
      signal: this.#stop.signal,
      onListen() {},
      ...leaf ? { cert: leaf.crt, key: tlsKey(leaf.key) } : {},
    }, () => new Response(null, { status, headers: { connection: "close" } }));
  }

  async close(): Promise<void> {
    if (!this.#server) return;
    this.#stop.abort();
    await this.#server.finished;
    this.#server = undefined;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
