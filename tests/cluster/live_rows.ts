/** The rows of live_fields.ts, and the ways to see their effects. */
import type { SecretsBundle } from "$lib/config/mod.ts";

/** What a row can ask its node. */
export interface Probe {
  talosctl(...args: string[]): Promise<string>;
  read(path: string): Promise<string>;
  kubectl(...args: string[]): Promise<string>;
  console(): Promise<string>;
  /** Returns the names in the certificate on a port. */
  certificate(port: number): Promise<string>;
  /** Returns `accepted` if the machine API accepts an administrator of this CA. */
  login(ca: SecretsBundle["ca"]): Promise<string>;
  /** Fetches a path over HTTP. */
  fetch(port: number, path: string): Promise<string>;
  /** Returns `accepted` if trustd signs a certificate for this token. */
  askTrustd(token: string): Promise<string>;
}

/**
 * The node that a row needs: a container without Kubernetes, one with it, or a virtual machine.
 * Changes that would break a running cluster are on the first kind, where the effect is in the
 * files and resources from which Kubernetes starts.
 */
export type Kind = "container" | "kubernetes" | "machine";

export interface Row {
  readonly on: Kind;
  /** The new values by the path of their field. A value for an object covers all its fields. */
  readonly set: Readonly<Record<string, unknown>>;
  readonly see: (node: Probe) => Promise<string>;
  /** Is in the result of `see` with these values, and neither before nor afterwards. */
  readonly mark: string | RegExp;
}

export type MakeRow = (set: Row["set"], see: Row["see"], mark: Row["mark"]) => Row;

type See = Row["see"];

export const read = (path: string): See => (node) =>
  node.read(path).catch((error) => /no such file/.test(error) ? "" : Promise.reject(error));
export const get = (type: string): See => (node) => node.talosctl("get", type, "-o", "yaml");
export const secret = (name: string): See =>
  read(`/system/secrets/kubernetes/kube-apiserver/${name}`);
export const kubectl = (...args: string[]): See => (node) =>
  node.kubectl("get", ...args, "-o", "yaml");

/** Reads a file in /proc of the process whose command line matches. */
export const ofProcess = (command: RegExp, file: string): See => async (node) => {
  const line = (await node.talosctl("processes")).split("\n").find((one) => command.test(one));
  if (!line) throw new Error(`no process matches ${command}`);
  return await node.read(`/proc/${line.split(/\s+/)[1]}/${file}`);
};
