import { Buffer } from "node:buffer";
import { resolve } from "node:path";
import { didYouMean, flag, UsageError } from "$lib/cli/mod.ts";
import type { Members } from "$lib/kube/mod.ts";
import type { Context, Talosconfig } from "$lib/talosconfig/mod.ts";
import { shellWord } from "$lib/text/mod.ts";

/** Flags that select endpoints and nodes. */
export interface TargetFlags {
  readonly context: string;
  readonly endpoints: readonly string[];
  readonly nodes: readonly string[];
}

/** Endpoints, nodes and credentials. */
export interface Target {
  readonly endpoints: readonly string[];
  readonly nodes: readonly string[];
  /** In PEM format. */
  readonly ca?: string;
  readonly cert?: string;
  readonly key?: string;
}

/** @throws {Error} if there is no context with this name */
export function requireContext({ names }: Talosconfig, name: string): void {
  if (names.includes(name)) return;
  throw new Error(`the talosconfig has no context "${name}"${didYouMean(name, names)}`);
}

/**
 * Returns the context selected by the flag or the file. `path` is that of the file, for the
 * message.
 * @throws {Error} if the context does not exist
 */
export function chosenContext(config: Talosconfig, name: string, path: string): Context {
  const { current, names } = config;
  if (name !== "") requireContext(config, name);
  if (name === "" && !names.includes(current)) {
    const file = `--talosconfig ${shellWord(resolve(path))}`;
    const remedy = names.length === 0
      ? `"${path}" has no contexts; create a cluster or merge a talosconfig first`
      : `select one with "talosctl ${file} config context NAME" (available: ${names.join(", ")})`;
    throw new Error(`the current context "${current}" does not exist: ${remedy}`);
  }
  return config.select(name);
}

/**
 * Combines flags and context; flags take precedence. @throws {UsageError} if there is no endpoint
 */
export function resolveTarget(config: Talosconfig, flags: TargetFlags, path: string): Target {
  if (flags.context === "" && config.names.length === 0) {
    throw new Error(
      `no cluster is selected: "${path}" has no contexts; use "--folder ." in a cluster folder, ` +
        "create a cluster, or merge a talosconfig",
    );
  }
  const context = chosenContext(config, flags.context, path);
  const endpoints = flags.endpoints.length > 0 ? flags.endpoints : context.endpoints;
  if (endpoints.length === 0) {
    throw new UsageError("no endpoints are configured: set them with --endpoints");
  }
  const nodes = flags.nodes.length > 0 ? flags.nodes : context.nodes;
  return {
    endpoints,
    nodes,
    ...(context.ca ? { ca: pem("ca", context.ca) } : {}),
    ...(context.crt ? { cert: pem("crt", context.crt) } : {}),
    ...(context.key ? { key: pem("key", context.key) } : {}),
  };
}

function pem(what: string, base64: string): string {
  const text = Buffer.from(base64, "base64").toString("utf8");
  if (text.includes("-----BEGIN ")) return text;
  throw new Error(`Cannot use the context's ${what}: it is not base64-encoded PEM`);
}

/** @throws {UsageError} if there are several nodes */
export function requireOneNode(command: string, nodes: readonly string[]): void {
  if (nodes.length > 1) {
    throw new UsageError(`command "${command}" is not supported with multiple nodes`);
  }
}

/** Flags that list the nodes of a cluster. */
export const MEMBER_FLAGS = {
  initNode: flag.string("address of the init node, if the cluster has one"),
  controlPlaneNodes: flag.list("control plane node addresses"),
  // A script's list is empty if the cluster has no workers.
  workerNodes: flag.list("worker node addresses", { allowsEmpty: true }),
};

/** Returns the nodes given by the flags. */
export function membersByFlags(flags: {
  readonly initNode: string;
  readonly controlPlaneNodes: readonly string[];
  readonly workerNodes: readonly string[];
}): Members {
  const { initNode, controlPlaneNodes, workerNodes } = flags;
  const first = initNode === "" ? [] : [initNode];
  return { controlPlane: [...first, ...controlPlaneNodes], workers: workerNodes };
}
