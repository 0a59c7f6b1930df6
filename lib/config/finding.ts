import { hideSecrets } from "$lib/text/mod.ts";
import type { MachineConfig } from "./schema/document.ts";

/** The place of a value in a configuration: keys and list positions from the top. */
export type Path = readonly (string | number)[];

/** An error or a warning about a configuration. */
export interface Finding {
  readonly path: Path;
  readonly message: string;
  /** Starts at 1. Absent when the value is not in the text. */
  readonly line?: number;
  readonly column?: number;
  /** Set in a repaired configuration for an unknown key or document: no known value is missing. */
  readonly isUnsupported?: boolean;
  /** Set if this only follows from another error. Validation reports that one instead. */
  readonly isConsequence?: true;
}

/**
 * Formats `["machine", "disks", 0, "device"]` as `machine.disks[0].device`. Quotes unusual keys.
 */
export function formatPath(path: Path): string {
  let text = "";
  for (const [i, written] of path.entries()) {
    // `NAME=VALUE` or `NAME:VALUE` in the place of a name has the secret in it.
    const hasSecretValues = path[i - 1] === "env" || path[i - 1] === "extraManifestHeaders";
    const part = hasSecretValues && typeof written === "string"
      ? written.replace(/([=:]).+/s, "$1...")
      : written;
    if (typeof part === "number") text += `[${part}]`;
    else if (/^[A-Za-z0-9_-]+$/.test(part)) text += text === "" ? part : `.${part}`;
    else text += `[${JSON.stringify(shorten(part))}]`;
  }
  return text;
}

/** Formats several findings like Talos 0.9: their number, then one line each. */
export function multierror(findings: readonly Finding[]): string {
  if (findings.length === 1) return findings[0]!.message;
  return `${findings.length} errors occurred:\n${
    findings.map((f) => `\t* ${f.message}\n`).join("")
  }\n`;
}

/** Formats a finding with its place in the file, such as `config.yaml:12:5: …`. */
export function formatFinding(finding: Finding, file: string): string {
  const { line, column, message } = finding;
  return line === undefined ? `${file}: ${message}` : `${file}:${line}:${column ?? 1}: ${message}`;
}

/** Whether `path` is `above` or below it. */
export function isUnder(path: Path, above: Path): boolean {
  return above.length <= path.length && above.every((part, i) => part === path[i]);
}

/** Shortens a value for use in a message, and removes secrets from it. */
export function shorten(value: string): string {
  const text = hideKeys(value);
  return text.length <= 60 ? text : `${text.slice(0, 57)}...`;
}

/**
 * Removes secrets from a message: values can be in the wrong field. Clients that may not read the
 * configuration can read these messages.
 */
export function withoutSecrets<T extends Violation>(found: T): T {
  return { ...found, message: hideKeys(found.message) };
}

/**
 * 32 bytes in base64, and PEM, also in base64. In logs these are mostly fingerprints and
 * certificates, but a value that validation rejects may be a private key in the wrong field.
 */
const KEYS = /(?<![\w+/])[A-Za-z0-9+/]{43}=(?![\w=])|LS0tLS1CRUdJTi[\w+/=]*|-----BEGIN .*/gs;

function hideKeys(text: string): string {
  return hideSecrets(text.replace(KEYS, "(key)"));
}

/** The platform that a configuration is for. */
export type Mode = "metal" | "cloud" | "container";

/** Input of rules besides the configuration. */
export interface RuleContext {
  readonly mode: Mode;
  /** Whether a tool of Talos 1.x has generated the file. */
  readonly isTalos1?: boolean;
}

export interface Violation {
  readonly path: Path;
  readonly message: string;
}

/** Returns a violation whose message names the path. */
export function violation(path: Path, what: string): Violation {
  return { path, message: `${formatPath(path)}: ${what}` };
}

/** Severity of a violation. `talosctl validate` and the node agree on it. */
export type Level = "error" | "warning";

/** A requirement on a configuration beyond the types of its fields. */
export interface Rule {
  /** Documentation of the rule by the schema path of each field that it concerns. */
  readonly requirements: Readonly<Record<string, string>>;
  readonly level: Level;
  check(config: MachineConfig, context: RuleContext): Iterable<Violation>;
}
