/**
 * The automated checks of the CIS Kubernetes Benchmark 1.12 for flags and files, in our own words
 * and with the paths of this system. The keys are the numbers in the benchmark.
 */
import assert from "node:assert/strict";
import { basename } from "node:path/posix";
import { parse } from "yaml";
import { STATIC_PODS_DIR } from "$lib/role/paths.ts";
import { KUBELET_KUBECONFIG } from "../../cmd/machined/etcd/access.ts";
import { ETCD_DATA_DIR, ETCD_UID } from "../../cmd/machined/etcd/data.ts";
import { secretPath, SECRETS_DIR } from "../../cmd/machined/kubernetes/control_plane/pods.ts";
import { KUBELET_CONFIG } from "../../cmd/machined/kubernetes/kubelet/plan.ts";

/** What the checks need to know about a control plane. */
export interface Inspection {
  /** The command line of each process. */
  readonly commands: readonly (readonly string[])[];
  readonly files: Readonly<Record<string, { mode: number; uid: number; gid: number }>>;
  readonly kubeletConfig: string;
}

/** A script for the node, which prints its `Inspection` as JSON. */
export const INSPECT = `
  const commands = [];
  for (const { name } of Deno.readDirSync("/proc")) {
    if (!Number(name)) continue;
    const text = await Deno.readTextFile("/proc/" + name + "/cmdline").catch(() => "");
    commands.push(text.split("\\0"));
  }
  const files = {};
  function add(path, isRecursive) {
    const { mode, uid, gid, isDirectory } = Deno.lstatSync(path);
    files[path] = { mode, uid, gid };
    if (!isDirectory || !isRecursive) return;
    for (const { name } of Deno.readDirSync(path)) add(path + "/" + name, true);
  }
  add("/etc/kubernetes", true);
  add("${SECRETS_DIR}", true);
  add("${ETCD_DATA_DIR}", false);
  const kubeletConfig = Deno.readTextFileSync("${KUBELET_CONFIG}");
  console.log(JSON.stringify({ commands, files, kubeletConfig }));
`;

/** Whether each check is met. */
type Results = Readonly<Record<string, boolean>>;

/** Returns the numbers of the checks that a node does not meet. */
export function unmetChecks(node: Inspection): string[] {
  return [fileChecks, apiServerChecks, controllerChecks, etcdChecks, workerChecks]
    .flatMap((checks) => Object.entries(checks(node)))
    .filter(([, isMet]) => !isMet)
    .map(([number]) => number);
}

/** Returns the numbers in the table of unmet checks in the documentation. */
export async function documentedChecks(): Promise<string[]> {
  const page = await Deno.readTextFile(new URL("../../docs/security.md", import.meta.url));
  return page.match(/(?<=^\| )\d(\.\d+)+(?= )/gm) ?? [];
}

function readFlags({ commands }: Inspection, program: string) {
  const command = commands.find(([path = ""]) => basename(path) === program);
  assert.ok(command, `${program} does not run`);
  const value = (name: string) =>
    command.findLast((arg) => arg.startsWith(`--${name}=`))?.slice(name.length + 3);
  return {
    value,
    has: (...names: string[]) => names.every(value),
    lists: (name: string, item: string) => (value(name) ?? "").split(",").includes(item),
  };
}

/** The files of 1.1.7, 1.1.8, 1.1.13, 1.1.14, 4.1.1 and 4.1.2 do not exist on a node. */
function fileChecks({ files }: Inspection): Results {
  const stat = (path: string) => files[path] ?? assert.fail(`${path} does not exist`);
  const isPrivate = (path: string, allowed = 0o600) => (stat(path).mode & 0o777 & ~allowed) === 0;
  const belongsTo = (id: number, path: string) => stat(path).uid === id && stat(path).gid === id;
  const manifest = (name: string) => `${STATIC_PODS_DIR}/talos-kube-${name}.yaml`;
  const scheduler = secretPath("kube-scheduler", "kubeconfig");
  const manager = secretPath("kube-controller-manager", "kubeconfig");
  const pki = Object.keys(files).filter((path) => /\/pki(\/|$)|\.(crt|key)$/.test(path));
  return {
    "1.1.1": isPrivate(manifest("apiserver")),
    "1.1.2": belongsTo(0, manifest("apiserver")),
    "1.1.3": isPrivate(manifest("controller-manager")),
    "1.1.4": belongsTo(0, manifest("controller-manager")),
    "1.1.5": isPrivate(manifest("scheduler")),
    "1.1.6": belongsTo(0, manifest("scheduler")),
    "1.1.11": isPrivate(ETCD_DATA_DIR, 0o700),
    "1.1.12": belongsTo(ETCD_UID, ETCD_DATA_DIR),
    "1.1.15": isPrivate(scheduler),
    "1.1.16": belongsTo(0, scheduler),
    "1.1.17": isPrivate(manager),
    "1.1.18": belongsTo(0, manager),
    "1.1.19": pki.every((path) => belongsTo(0, path)),
    "4.1.5": isPrivate(KUBELET_KUBECONFIG),
    "4.1.6": belongsTo(0, KUBELET_KUBECONFIG),
    "4.1.9": isPrivate(KUBELET_CONFIG),
    "4.1.10": belongsTo(0, KUBELET_CONFIG),
  };
}

function apiServerChecks(node: Inspection): Results {
  const { value, has, lists } = readFlags(node, "kube-apiserver");
  return {
    "1.2.2": !has("token-auth-file"),
    "1.2.4": has("kubelet-client-certificate", "kubelet-client-key"),
    "1.2.5": has("kubelet-certificate-authority"),
    "1.2.6": !lists("authorization-mode", "AlwaysAllow"),
    "1.2.7": lists("authorization-mode", "Node"),
    "1.2.8": lists("authorization-mode", "RBAC"),
    "1.2.10": !lists("enable-admission-plugins", "AlwaysAdmit"),
    "1.2.12": !lists("disable-admission-plugins", "ServiceAccount"),
    "1.2.13": !lists("disable-admission-plugins", "NamespaceLifecycle"),
    "1.2.14": lists("enable-admission-plugins", "NodeRestriction"),
    "1.2.15": value("profiling") === "false",
    "1.2.16": has("audit-log-path"),
    "1.2.17": Number(value("audit-log-maxage")) >= 30,
    "1.2.18": Number(value("audit-log-maxbackup")) >= 10,
    "1.2.19": Number(value("audit-log-maxsize")) >= 100,
    "1.2.21": value("service-account-lookup") !== "false",
    "1.2.22": has("service-account-key-file"),
    "1.2.23": has("etcd-certfile", "etcd-keyfile"),
    "1.2.24": has("tls-cert-file", "tls-private-key-file"),
    "1.2.25": has("client-ca-file"),
    "1.2.26": has("etcd-cafile"),
    "1.2.30": value("service-account-extend-token-expiration") === "false",
  };
}

function controllerChecks(node: Inspection): Results {
  const manager = readFlags(node, "kube-controller-manager");
  const scheduler = readFlags(node, "kube-scheduler");
  return {
    "1.3.2": manager.value("profiling") === "false",
    "1.3.3": manager.value("use-service-account-credentials") === "true",
    "1.3.4": manager.has("service-account-private-key-file"),
    "1.3.5": manager.has("root-ca-file"),
    "1.3.6": !manager.lists("feature-gates", "RotateKubeletServerCertificate=false"),
    "1.3.7": manager.value("bind-address") === "127.0.0.1",
    "1.4.1": scheduler.value("profiling") === "false",
    "1.4.2": scheduler.value("bind-address") === "127.0.0.1",
  };
}

function etcdChecks(node: Inspection): Results {
  const { value, has } = readFlags(node, "etcd");
  return {
    "2.1": has("cert-file", "key-file"),
    "2.2": value("client-cert-auth") === "true",
    "2.3": value("auto-tls") !== "true",
    "2.4": has("peer-cert-file", "peer-key-file"),
    "2.5": value("peer-client-cert-auth") === "true",
    "2.6": value("peer-auto-tls") !== "true",
  };
}

function workerChecks(node: Inspection): Results {
  const kubelet = readFlags(node, "kubelet");
  const file = parse(node.kubeletConfig);
  const setting = (flag: string, field: unknown) => kubelet.value(flag) ?? String(field ?? "");
  const metrics = readFlags(node, "kube-proxy").value("metrics-bind-address");
  return {
    "4.2.1": setting("anonymous-auth", file.authentication?.anonymous?.enabled) === "false",
    "4.2.2": setting("authorization-mode", file.authorization?.mode) === "Webhook",
    "4.2.3": setting("client-ca-file", file.authentication?.x509?.clientCAFile) !== "",
    "4.2.6": setting("make-iptables-util-chains", file.makeIPTablesUtilChains) !== "false",
    "4.2.10": setting("rotate-certificates", file.rotateCertificates) === "true",
    "4.3.1": metrics === undefined || metrics.startsWith("127.0.0.1"),
  };
}
