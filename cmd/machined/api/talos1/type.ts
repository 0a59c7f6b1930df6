/** An entry in the tables of the resource types of Talos 1.x. */
import type { MachineConfig as Config } from "$lib/config/mod.ts";
import { find, type Kind } from "$lib/cosi/mod.ts";
import type { DeviceFacts } from "$lib/disk/mod.ts";
import { ACTIVE_CONFIG } from "$lib/resources/mod.ts";
import { MachineConfigResource } from "../../config/store.ts";
import type { Machine } from "../../machine.ts";
import type { ApiResources } from "../resources.ts";
import type { Fields } from "./fields.ts";

/** What the types are computed from. */
export interface TypeSources extends ApiResources {
  readonly host: Pick<Machine["host"], "platform" | "cmdline" | "version">;
  readonly daemonInputs: Pick<Machine["daemonInputs"], "facts" | "time">;
  readonly network: Machine["runtime"]["network"];
  readonly services: Pick<Machine["services"], "status">;
  /** Returns the decimal ID of this node's member. */
  readonly etcdMemberId: () => Promise<string>;
  /** Reads the start of each disk and partition. */
  readonly blockFacts: () => Promise<readonly DeviceFacts[]>;
  /** The directory that contains /sys and /proc. Empty on a node. */
  readonly root: string;
}

/** Specs by resource ID. An undefined spec means that the resource does not exist. */
export type Specs = Readonly<Record<string, object | undefined>>;

/** Shows stored resources with their versions, and each change at once. */
export interface View<Spec = unknown> {
  readonly kind: Kind<Spec>;
  /** Shows only one resource. */
  readonly only?: readonly [stored: string, shown: string] | undefined;
  convert(spec: Spec, node: TypeSources, id: string): unknown;
}

/**
 * A resource type of Talos 1.x. If `lib/resources` has the same type, that one provides the
 * defaults, including the resources.
 */
export interface Talos1Type {
  readonly type: string;
  /** Default: `runtime`. A view of another type must set it. */
  readonly namespace?: string;
  readonly aliases?: readonly string[];
  /** Paths by heading. */
  readonly columns?: Readonly<Record<string, string>>;
  readonly sensitive?: true;
  /** The keys that only administrators get, in a type that readers need. */
  readonly secretKeys?: readonly string[];
  readonly fields: Fields;
  /** Replaces the YAML of `fields`. */
  yaml?(spec: never): unknown;
  readonly view?: View;
  /** Computes the resources while a client reads them. */
  readonly specs?: (node: TypeSources) => Specs | Promise<Specs>;
  /** Interval of `specs` during a watch. Default: 15 seconds. */
  readonly periodMs?: number;
}

/** Defines a view. This function exists so that TypeScript infers the type of the spec. */
export function view<Spec>(
  kind: Kind<Spec>,
  convert: View<Spec>["convert"],
  only?: View["only"],
): View {
  return { kind, convert, only };
}

/** Returns the present resources of a kind of `lib/resources`, as pairs of ID and spec. */
export async function stored<Spec>(node: TypeSources, kind: Kind<Spec>): Promise<[string, Spec][]> {
  await node.computed?.refresh(kind);
  return (await node.state.list(kind)).map(({ metadata, spec }) => [metadata.id, spec]);
}

/** Returns the running configuration, or undefined in maintenance mode. */
export async function activeConfig({ state }: TypeSources): Promise<Config | undefined> {
  return (await find(state, MachineConfigResource, ACTIVE_CONFIG))?.config;
}

/** Returns `fallback` if a file does not exist. Other errors must not look like an empty list. */
export function ifMissing<T>(fallback: T): (error: { code?: string }) => T {
  return (error) => {
    if (error.code === "ENOENT") return fallback;
    throw error;
  };
}

/** Reads a file of the node. Empty if it does not exist. */
export async function readFact({ root }: TypeSources, path: string): Promise<string> {
  return (await Deno.readTextFile(root + path).catch(ifMissing(""))).trim();
}
