/** Reads topf.yaml, the list of the nodes and versions of a cluster. */
import { isIP } from "node:net";
import { dirname, isAbsolute, join } from "node:path";
import { parseDocument } from "yaml";
import { didYouMean, UsageError } from "$lib/cli/mod.ts";
import { checkEndpoint, isMapping, kubernetesVersionFault } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { readConditions, type WaitCondition } from "$lib/rollout/mod.ts";
import { messageOf, parseDuration } from "$lib/text/mod.ts";
import { imagePrefix, parseRelease, VERSION } from "$lib/version/mod.ts";
import { yamlValue } from "$lib/yaml_faults/mod.ts";
import { CLUSTER_FILE } from "../client/enclosing_folder.ts";
import type { Host } from "../host.ts";
import { type FileReader, type PlainFile, readPlain, redactor } from "./sops.ts";
import { requireReadableCluster } from "./without_secrets.ts";

export { CLUSTER_FILE };

type Data = Readonly<Record<string, unknown>>;

export interface FolderNode {
  readonly host: string;
  readonly ip?: string;
  /** The address at which to call the node: `ip`, or else `host`. */
  readonly address: string;
  readonly role: "control-plane" | "worker";
  readonly data: Data;
  /**
   * This and `schematicId` come from the node's entry, or else from the cluster's, or are empty.
   */
  readonly talosVersion: string;
  readonly schematicId: string;
  /** The installer image of `talosVersion`, if that is a release of this project. */
  readonly installer?: string;
}

export interface ClusterFile extends Omit<PlainFile, "text"> {
  readonly clusterName: string;
  readonly clusterEndpoint: string;
  /** The version of Kubernetes, without a leading `v`. */
  readonly kubernetesVersion: string;
  /** The version of Kubernetes as it is written in the file. Templates get this one. */
  readonly writtenKubernetes: string;
  readonly secretsPath: string;
  readonly patchesDir: string;
  /** Patches that have to exist, relative to `patchesDir`. They are those that git ignores. */
  readonly requiredPatches: readonly string[];
  /**
   * Whether NetworkPolicies are enforced unless a patch decides otherwise. A patch file can't hold
   * this default: it would have to name flannel, and so override the patches before it.
   */
  readonly networkPolicies: boolean;
  readonly data: Data;
  readonly nodes: readonly FolderNode[];
  /** The conditions that have to hold before `sync` drains or reboots a node. */
  readonly waitFor: readonly WaitCondition[];
  /** How long `sync` waits between two nodes. */
  readonly pauseMs: number;
  readonly warnings: readonly string[];
}

const FACTORY_KEYS = ["factory", "platform", "secureboot"];
const SECURE_BOOT_WARNING = "the secureboot setting is ignored; release images are not signed " +
  "for Secure Boot, so disable it in the firmware, or build images signed with your own keys";
const SHARED_KEYS = ["data", "talosVersion", "schematicId", ...FACTORY_KEYS];
const PROVIDERS = ["secretsProvider", "nodesProvider", "patchesProvider"];

/** Reads topf.yaml, given its path or its folder's. It needs no secrets. */
export async function readClusterFile(
  host: Host,
  given: string,
  read: FileReader = readPlain,
): Promise<ClusterFile> {
  const isFolder = (await statIfPresent(given))?.isDirectory;
  const path = isFolder ? join(given, CLUSTER_FILE) : given;
  if (await statIfPresent(path)) return parseClusterFile(await read(host, path));
  throw new Error(
    `Cannot find "${path}": specify the cluster folder with --folder, ` +
      'or create one with "talosctl gen cluster NAME ENDPOINT"',
  );
}

/**
 * Parses and checks the text of topf.yaml.
 *
 * @throws {Error} that names the file and the field
 */
export function parseClusterFile(file: PlainFile): ClusterFile {
  const { path, text, hidden } = file;
  if (file.isEncrypted) requireReadableCluster(file);
  try {
    const document = parseDocument(text, { logLevel: "silent", merge: true });
    return { path, hidden, ...readCluster(yamlValue(document, text), dirname(path)) };
  } catch (error) {
    throw new Error(`Cannot use "${path}": ${redactor(hidden)(messageOf(error))}`);
  }
}

function readCluster(value: unknown, directory: string): Omit<ClusterFile, keyof PlainFile> {
  const warnings = new Set<string>();
  const keys = ["clusterName", "clusterEndpoint", "kubernetesVersion", "secretsPath", "patchesDir"];
  const cluster = new Section(
    value,
    "",
    [...keys, "nodes", "requiredPatches", "networkPolicies", "waitFor", "pause", ...PROVIDERS],
    warnings,
  );
  for (const key of PROVIDERS.filter((key) => cluster.fields[key])) {
    throw new Error(`${key} is not supported; save its output in the cluster folder instead`);
  }
  checkEndpoint(cluster.text("clusterEndpoint"));
  const version = cluster.text("kubernetesVersion");
  cluster.refuse("kubernetesVersion", kubernetesVersionFault(version));
  const pauseMs = parseDuration(cluster.text("pause", "0s")) ?? -1;
  cluster.refuse("pause", pauseMs < 0 && "expected a duration such as 30s");
  const { networkPolicies = false } = cluster.fields;
  cluster.refuse(
    "networkPolicies",
    typeof networkPolicies !== "boolean" && "expected true or false",
  );
  const listed = cluster.fields.nodes;
  const nodes: FolderNode[] = [];
  for (const [index, one] of Array.isArray(listed) ? listed.entries() : []) {
    const section = new Section(one, `nodes[${index}].`, ["host", "ip", "role"], warnings);
    const node = readNode(section, cluster, warnings);
    for (const key of ["host", "ip"] as const) {
      const other = nodes.findIndex((other) => node[key] && other[key] === node[key]);
      section.refuse(key, other >= 0 && `already used by nodes[${other}]`);
    }
    nodes.push(node);
  }
  if (!nodes.some(({ role }) => role === "control-plane")) {
    throw new Error("nodes: add at least one node with host, ip and role: control-plane");
  }
  const placed = (path: string) => isAbsolute(path) ? path : join(directory, path);
  return {
    clusterName: cluster.text("clusterName"),
    clusterEndpoint: cluster.text("clusterEndpoint"),
    kubernetesVersion: version.replace(/^v/, ""),
    writtenKubernetes: version,
    secretsPath: placed(cluster.text("secretsPath", "secrets.yaml")),
    patchesDir: placed(cluster.text("patchesDir", ".")),
    requiredPatches: [cluster.fields.requiredPatches ?? []].flat().map(String),
    networkPolicies: networkPolicies === true,
    data: cluster.data,
    nodes,
    waitFor: readConditions(cluster.fields.waitFor),
    pauseMs,
    warnings: [...warnings],
  };
}

function readNode(node: Section, cluster: Section, warnings: Set<string>): FolderNode {
  const host = node.text("host");
  const ip = node.text("ip", "");
  const role = node.text("role");
  // The host is checked strictly, because it becomes the name of a file.
  node.refuse("host", !/^\w[\w.:-]*$/.test(host) && "expected a hostname");
  node.refuse("ip", ip && !isIP(ip) && "expected an IP address");
  node.refuse("role", !/^(control-plane|worker)$/.test(role) && "expected control-plane or worker");
  const schematicId = node.text("schematicId", cluster.text("schematicId", ""));
  const versioned = node.fields.talosVersion ? node : cluster;
  const talosVersion = versioned.text("talosVersion", "");
  const tag = talosVersion.replace(/^v?(?=.)/, "v");
  versioned.refuse(
    "talosVersion",
    tag && !parseRelease(tag) && `expected a version such as ${VERSION}`,
  );
  const isHash = schematicId !== "" && !schematicId.startsWith("@");
  const foreign = tag.startsWith("v1.")
    ? `talosVersion ${tag} is a Talos release, not a release of this OS (such as ${VERSION})`
    : isHash && 'schematicId is a Talos Image Factory ID instead of "@FILE"';
  if (foreign) warnings.add(`${foreign}, so the nodes will keep their current release`);
  return {
    host,
    address: ip || host,
    data: node.data,
    talosVersion,
    schematicId,
    role: role as FolderNode["role"],
    ...ip && { ip },
    ...tag && !foreign && { installer: `${imagePrefix()}/installer:${tag}` },
  };
}

/** The fields of the cluster or of one node. */
class Section {
  readonly fields: Data;
  readonly data: Data;

  constructor(value: unknown, readonly place: string, keys: string[], warnings: Set<string>) {
    this.fields = isMapping(value) ? value : {};
    const data = this.fields.data ?? {};
    const known = [...keys, ...SHARED_KEYS];
    if (!isMapping(data)) throw new Error(`${place}data: expected a mapping`);
    this.data = data;
    for (const key of Object.keys(this.fields)) {
      if (key === "secureboot" && this.fields[key]) warnings.add(SECURE_BOOT_WARNING);
      else if (FACTORY_KEYS.includes(key)) {
        warnings.add(`${key} is ignored, because this OS does not use the Image Factory`);
      }
      // Keys that start with `x-` or a dot are allowed, because users keep YAML anchors in them.
      if (known.includes(key) || /^(x-|\.)/.test(key)) continue;
      // Do not print a key without a value. It may be a part of a secret that a comma has split, as
      // in `{password: SEC,RET}`.
      if (this.fields[key] === null && !didYouMean(key, known)) {
        throw new Error(`unknown key without a value in ${place.slice(0, -1) || "the file"}`);
      }
      throw new Error(`unknown key ${place}${key}${didYouMean(key, known)}`);
    }
  }

  text(key: string, fallback?: string): string {
    const value = this.fields[key] || fallback;
    if (value === undefined) throw new Error(`${this.place}${key} is required`);
    if (typeof value === "object") throw new Error(`${this.place}${key}: expected a single value`);
    return String(value);
  }

  refuse(key: string, fault: string | false | undefined): void {
    if (fault) {
      throw new Error(`${this.place}${key} is ${JSON.stringify(this.fields[key])}: ${fault}`);
    }
  }
}

/** Returns the nodes that `--nodes-filter` selects. @throws {UsageError} if there is none */
export function selectNodes({ nodes }: Pick<ClusterFile, "nodes">, filter: string): FolderNode[] {
  let fault = `the filter matches none of ${nodes.map(({ host }) => host).join(", ")}`;
  try {
    const selected = nodes.filter(({ host }) => new RegExp(filter).test(host));
    if (selected.length > 0) return selected;
  } catch (error) {
    fault = messageOf(error);
  }
  throw new UsageError(`Cannot use --nodes-filter "${filter}": ${fault}`);
}
