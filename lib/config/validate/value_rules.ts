/** Rules about single values. */
import { Buffer } from "node:buffer";
import { createPrivateKey, createPublicKey } from "node:crypto";
import { ipArguments, KernelCmdline } from "$lib/cmdline/mod.ts";
import { namedExtensions } from "$lib/image/extension_names.ts";
import {
  CONTAINERD_CONFIG,
  CONTAINERD_PARTS,
  CONTAINERD_SETTINGS,
  LVM_CONFIG,
  plainPath,
} from "$lib/role/paths.ts";
import {
  formatPath,
  type Path,
  type Rule,
  shorten,
  type Violation,
  violation,
} from "../finding.ts";
import { mirrorUrl } from "../endpoint.ts";
import type { MachineConfig } from "../schema/document.ts";
import { isSecretPath } from "../secrets.ts";
import { type Format, FORMATS, isCertificate, isPrivateKey, PEM_FORMATS } from "./value_formats.ts";

/** Each value must have the format that the program that uses it accepts. */
export const formats: Rule = {
  level: "error",
  requirements: Object.fromEntries(
    Object.entries(FORMATS).map(([path, { requirement }]) => [documented(path), requirement]),
  ),
  check: (config) => violations(config, FORMATS),
};

/**
 * Certificates and keys must be readable. Only a warning, so that files with redacted secrets still
 * validate.
 */
export const pem: Rule = {
  level: "warning",
  requirements: Object.fromEntries(
    Object.entries(PEM_FORMATS).map(([path, { requirement }]) => [path, requirement]),
  ),
  check: (config) => violations(config, PEM_FORMATS),
};

function* violations(
  config: MachineConfig,
  table: Readonly<Record<string, Format>>,
): Generator<Violation> {
  for (const [pattern, { check }] of Object.entries(table)) {
    const keys = pattern.endsWith("!");
    for (const { path, value } of valuesAt(config, pattern.replace(/!$/, ""))) {
      const key = String(path.at(-1));
      const fault = check(keys ? key : String(value), key);
      if (fault === undefined) continue;
      const shown = keys || isSecretPath(path) ? "" : ` ${JSON.stringify(shorten(String(value)))}:`;
      yield { path, message: `${formatPath(path)}:${shown} ${fault}` };
    }
  }
}

/** The field that documents a value: lists and mappings document their items and keys. */
function documented(pattern: string): string {
  return pattern.replace(/(\[\]|\.<\w+>)!?$/, "");
}

/** Yields the values at a schema path. Absent optional values have none. */
function* valuesAt(
  config: MachineConfig,
  pattern: string,
): Generator<{ path: Path; value: unknown }> {
  let found: { path: Path; value: unknown }[] = [{ path: [], value: config }];
  for (const part of pattern.replaceAll("[]", ".[]").split(".")) {
    found = found.flatMap(({ path, value }) => {
      if (part === "[]") {
        return (value as readonly unknown[]).map((item, i) => ({
          path: [...path, i],
          value: item,
        }));
      }
      const entries = Object.entries(value as Readonly<Record<string, unknown>>);
      return entries
        .filter(([key, child]) => child !== undefined && (part.startsWith("<") || key === part))
        .map(([key, child]) => ({ path: [...path, key], value: child }));
    });
  }
  yield* found;
}

/** The key of a CA must match its certificate, or the certificates that it signs are invalid. */
export const matchingKeys: Rule = {
  level: "error",
  requirements: Object.fromEntries(
    ["machine.ca", "cluster.ca", "cluster.aggregatorCA", "cluster.etcd.ca"]
      .map((path) => [path, "The private key must match the certificate."]),
  ),
  *check({ machine, cluster }) {
    const pairs: [Path, { readonly crt: string; readonly key: string } | undefined][] = [
      [["machine", "ca"], machine.ca],
      [["cluster", "ca"], cluster.ca],
      [["cluster", "aggregatorCA"], cluster.aggregatorCA],
      [["cluster", "etcd", "ca"], cluster.etcd?.ca],
    ];
    for (const [path, pair] of pairs) {
      if (!pair?.crt || !pair.key || !isCertificate(pair.crt) || !isPrivateKey(pair.key)) continue;
      const key = createPrivateKey(pair.key.replaceAll("ED25519 PRIVATE KEY", "PRIVATE KEY"));
      // Old versions of Deno lack X509Certificate.checkPrivateKey(). A certificate contains its
      // public key.
      const publicKey = createPublicKey(key).export({ type: "spki", format: "der" });
      const [, , certificate = ""] = pair.crt.split("-----");
      if (Buffer.from(certificate, "base64").includes(publicKey)) continue;
      yield violation(path, "the private key does not match the certificate");
    }
  },
};

/**
 * Common file modes written without `0o`. YAML reads them as decimal numbers, which is rarely
 * intended.
 */
const OCTAL_DIGITS: ReadonlySet<number> = new Set([
  ...[400, 440, 444, 500, 550, 555, 600, 640, 644, 660, 664, 666],
  ...[700, 750, 755, 770, 775, 777],
]);

/** Files that networkd updates, each with the configuration field that adds entries to it. */
const NETWORK_FILES: Readonly<Record<string, string>> = {
  "/etc/hosts": "machine.network.extraHostEntries",
  "/etc/resolv.conf": "machine.network.nameservers",
};

/** Settings that are accepted without having the expected effect. */
export const withoutEffect: Rule = {
  level: "warning",
  requirements: {
    "machine.type": "If it is not set, the machine is a worker.",
    "machine.install.extraKernelArgs": "An invalid `ip=` is ignored.",
    "machine.install.bootloader": "`false` has no effect: a boot loader is always installed.",
    "machine.kubelet.extraConfig": "`shutdownGracePeriod` and related fields have no effect.",
    "machine.registries.mirrors.<host>.endpoints":
      "A path should contain `/v2`, unless `overridePath` is set.",
    "machine.registries.config": "If a mirror's URL has a port, the host must include that port.",
    "machine.registries.config.<host>.auth.password": "Needs `username`.",
    "machine.registries.config.<host>.tls.clientIdentity": "Needs both `crt` and `key`.",
    "machine.files[].permissions": "Decimal numbers such as 644 are probably meant to be octal.",
    "machine.files[].path":
      "If listed, `/etc/hosts` and `/etc/resolv.conf` are not updated when the network changes.",
    "machine.files[].content":
      "containerd's registry settings belong in `machine.registries`. Certificates must be in " +
      "PEM format.",
    "cluster.network.cni.urls": "Has no effect unless the CNI is `custom`.",
  },
  *check({ machine, cluster }) {
    if (machine.type === "") {
      yield violation(["machine", "type"], "not set, so the machine will be a worker");
    }
    for (const [i, { path: given, permissions, content }] of (machine.files ?? []).entries()) {
      const path = plainPath(given);
      const isForContainerd = path === CONTAINERD_CONFIG || CONTAINERD_SETTINGS.test(path) ||
        CONTAINERD_PARTS.test(path);
      if (isForContainerd && /^\s*\[.*\bregistry\b/m.test(content)) {
        const what = "registry settings in this file have no effect; use machine.registries";
        yield violation(["machine", "files", i, "content"], what);
      }
      if (/^\/etc\/(ssl|pki)\//.test(path) && !content.includes("-----BEGIN ")) {
        yield violation(
          ["machine", "files", i, "content"],
          "has no effect because it does not contain a PEM certificate",
        );
      }
      if (path === LVM_CONFIG && !namedExtensions(machine.install).includes("lvm2")) {
        const what = `without the lvm2 extension, ${path} only affects pods that mount it`;
        yield violation(["machine", "files", i, "path"], what);
      }
      const field = Object.hasOwn(NETWORK_FILES, path) ? NETWORK_FILES[path] : undefined;
      if (field !== undefined) {
        const what = `${path} will not be updated when the network changes; use ${field}`;
        yield violation(["machine", "files", i, "path"], what);
      }
      if (!OCTAL_DIGITS.has(permissions)) continue;
      const octal = permissions.toString(8);
      yield violation(
        ["machine", "files", i, "permissions"],
        `${permissions} is read as a decimal number, which is mode 0o${octal}; use ` +
          `0o${permissions}`,
      );
    }
    for (const [i, text] of (machine.install?.extraKernelArgs ?? []).entries()) {
      if (/^-\w/.test(text)) {
        const what = "has no effect because kernel arguments can be added but not removed";
        yield violation(["machine", "install", "extraKernelArgs", i], what);
      }
      for (const fault of ipArguments(KernelCmdline.parse(text)).faults) {
        yield violation(["machine", "install", "extraKernelArgs", i], `${fault}, so it is ignored`);
      }
    }
    for (const key of Object.keys(machine.kubelet?.extraConfig ?? {})) {
      if (!key.startsWith("shutdownGracePeriod")) continue;
      const what = "has no effect because the node honors each pod's terminationGracePeriodSeconds";
      yield violation(["machine", "kubelet", "extraConfig", key], what);
    }
    yield* pathsWithoutApi(machine.registries);
    yield* otherPorts(machine.registries);
    yield* incompleteCredentials(machine.registries);
    const { name, urls = [] } = cluster.network?.cni ?? {};
    if (name !== undefined && name !== "custom" && urls.length > 0) {
      const path = ["cluster", "network", "cni", "urls"];
      yield violation(path, `has no effect when the CNI is ${name}; set name to custom`);
    }
    if (machine.install?.bootloader === false) {
      const path = ["machine", "install", "bootloader"];
      yield violation(path, "has no effect because a boot loader is always installed");
    }
  },
};

/**
 * Finds mirrors with a path that is not that of the registry API. Later versions of Talos append
 * `/v2`.
 */
function* pathsWithoutApi(
  { mirrors = {} }: NonNullable<MachineConfig["machine"]["registries"]> = {},
): Iterable<Violation> {
  for (const [host, { endpoints, overridePath }] of Object.entries(mirrors)) {
    if (overridePath) continue;
    for (const [i, endpoint] of endpoints.entries()) {
      const { origin, pathname = "/" } = mirrorUrl(endpoint) ?? {};
      if (pathname === "/" || /\/v2(\/|$)/.test(pathname)) continue;
      const what = "the path is used as is, whereas Talos 1.x appends /v2; use " +
        `${origin}${pathname.replace(/\/+$/, "")}/v2, or set overridePath: true if the path is ` +
        "already complete";
      yield violation(["machine", "registries", "mirrors", host, "endpoints", i], what);
    }
  }
}

/** Finds entries of `registries.config` that name the host of a mirror but lack its port. */
function* otherPorts(
  { mirrors = {}, config = {} }: NonNullable<MachineConfig["machine"]["registries"]> = {},
): Iterable<Violation> {
  const entries = Object.keys(config).map((name) => ({
    name,
    address: name.toLowerCase().replace(/:(80|443)$/, ""),
  }));
  for (const endpoint of new Set(Object.values(mirrors).flatMap(({ endpoints }) => endpoints))) {
    const { host, hostname } = mirrorUrl(endpoint) ?? {};
    if (host === undefined || entries.some(({ address }) => address === host)) continue;
    const other = entries.find(({ address }) => address === hostname);
    if (!other) continue;
    const what =
      `does not apply to the mirror ${host} because the port is missing; add an entry that ` +
      "includes the port";
    yield violation(["machine", "registries", "config", other.name], what);
  }
}

/** Finds logins without a user name, and client certificates without their certificate or key. */
function* incompleteCredentials(
  { config = {} }: NonNullable<MachineConfig["machine"]["registries"]> = {},
): Iterable<Violation> {
  for (const [host, { auth, tls }] of Object.entries(config)) {
    const path = ["machine", "registries", "config", host];
    if (auth?.password && !auth.username && !auth.auth) {
      yield violation([...path, "auth", "password"], "has no effect without username");
    }
    const { crt = "", key = "" } = tls?.clientIdentity ?? {};
    if ((crt === "") !== (key === "")) {
      const what = `has no effect without ${crt === "" ? "crt" : "key"}`;
      yield violation([...path, "tls", "clientIdentity"], what);
    }
  }
}

/** Settings that the node cannot honour. */
export const unsupported: Rule = {
  level: "error",
  requirements: {
    "machine.registries.config.<host>.auth.identityToken":
      "Not supported: use `username` and `password`.",
  },
  *check({ machine }) {
    for (const [host, { auth }] of Object.entries(machine.registries?.config ?? {})) {
      if (!auth?.identityToken) continue;
      const path = ["machine", "registries", "config", host, "auth", "identityToken"];
      yield violation(path, "not supported, use username and password");
    }
  },
};
