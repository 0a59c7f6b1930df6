/** Translates settings of older releases, and of other tools, into those that this release uses. */
import { X509Certificate } from "node:crypto";
import { keyMatches, splitCertificates } from "$lib/pki/mod.ts";
import { CONTAINERD_CONFIG, CONTAINERD_PARTS, plainPath } from "$lib/role/paths.ts";
import { hideSecrets } from "$lib/text/mod.ts";
import { isMapping } from "./edit/splice.ts";
import { DOCKER_HUB_URL, mirrorUrl } from "./endpoint.ts";
import { type Path, shorten, type Violation, violation } from "./finding.ts";
import { type Mutable, type Note, replaceImages } from "./image_names.ts";
import { programOptions } from "./kubernetes/options.ts";
import { configuredImages } from "./kubernetes/versions.ts";
import type { MachineConfig } from "./schema/document.ts";
import { checkSection, fileFault, PROGRAM_SECTIONS } from "./validate/program_rules.ts";

/** A configuration as the node uses it, with a note for each setting that was translated. */
export interface CurrentConfig {
  readonly config: MachineConfig;
  readonly notes: readonly Violation[];
}

/** Returns `config` with every setting in its current form. */
export function currentConfig(config: MachineConfig): CurrentConfig {
  const notes: Violation[] = [];
  const note = (path: Path, what: string) => void notes.push(violation(path, what));
  const current = structuredClone(config) as Mutable<MachineConfig>;
  dropEmptyServers(current);
  dropEmptyHosts(current, note);
  dropZeros(current);
  normalizeFilePaths(current);
  replaceImages(current, note);
  renameScheduling(current);
  dropObsoleteFlags(current, notes);
  dropObsoleteGates(current, notes);
  dropMaskSizes(current, note);
  dropMissingFiles(current, note);
  dropMountOptions(current, note);
  convertAuditPolicies(current, note);
  moveContainerdSettings(current, note);
  dropCertificates(current, note);
  completeRegistries(current, note);
  completeEndpoint(current, note);
  convertSysctls(current, note);
  renameLoopback(current, note);
  return { config: current as MachineConfig, notes };
}

/** Templates have a fixed number of servers, of which some are empty. */
function dropEmptyServers({ machine: { network, time } }: Mutable<MachineConfig>): void {
  if (network?.nameservers) network.nameservers = network.nameservers.filter((one) => one !== "");
  if (time?.servers) time.servers = time.servers.filter((one) => one !== "");
}

/** Removes the host entries whose address or names a template has left empty. */
function dropEmptyHosts({ machine: { network } }: Mutable<MachineConfig>, note: Note): void {
  if (!network?.extraHostEntries) return;
  const hosts = network.extraHostEntries
    .map(({ ip, aliases }) => ({ ip, aliases: aliases.filter((name) => name !== "") }));
  for (const [i, { ip, aliases }] of hosts.entries()) {
    if (ip !== "" || aliases.length === 0) continue;
    const path = ["machine", "network", "extraHostEntries", i, "ip"];
    note(path, `not set, so the entry for ${shorten(aliases.join(", "))} is ignored`);
  }
  network.extraHostEntries = hosts.filter(({ ip }) => ip !== "");
}

/** Removes the fields for which 0 means the default, as in Talos 0.9. */
function dropZeros({ cluster: { adminKubeconfig, controlPlane } }: Mutable<MachineConfig>): void {
  if (adminKubeconfig?.certLifetime === 0) delete adminKubeconfig.certLifetime;
  if (controlPlane.localAPIServerPort === 0) delete controlPlane.localAPIServerPort;
}

/**
 * Normalizes the paths in `machine.files`, because later steps and the node recognize some files by
 * comparing their paths as strings.
 */
function normalizeFilePaths({ machine }: Mutable<MachineConfig>): void {
  for (const file of machine.files ?? []) file.path = plainPath(file.path);
}

/**
 * Merges the two names of the setting that allows pods on control planes. The new name takes
 * precedence, as in Talos 1.x.
 */
function renameScheduling({ cluster }: Mutable<MachineConfig>): void {
  if (cluster.allowSchedulingOnMasters === undefined) return;
  cluster.allowSchedulingOnControlPlanes ??= cluster.allowSchedulingOnMasters;
  delete cluster.allowSchedulingOnMasters;
}

/**
 * Removes obsolete flags, feature gates and admission plugins, because programs do not start with
 * those that they do not know.
 */
function dropObsoleteFlags(config: Mutable<MachineConfig>, notes: Violation[]): void {
  for (const place of PROGRAM_SECTIONS) {
    const section: { extraArgs?: Readonly<Record<string, string>> } | undefined = place.of(config);
    if (!section?.extraArgs) continue;
    const { accepted, obsolete } = checkSection(config as MachineConfig, place);
    section.extraArgs = accepted;
    notes.push(...obsolete);
  }
}

/** Removes obsolete feature gates from the kubelet's configuration file. */
function dropObsoleteGates(config: Mutable<MachineConfig>, notes: Violation[]): void {
  const given = config.machine.kubelet?.extraConfig?.featureGates;
  if (!isMapping(given)) return;
  const tag = /:v(\d+\.\d+)/.exec(configuredImages(config as MachineConfig).kubelet)?.[1];
  if (tag === undefined) return;
  for (const found of obsoleteKubeletGates(config as MachineConfig, tag)) {
    Reflect.deleteProperty(given, found.path.at(-1)!);
    notes.push(found);
  }
}

/** Returns the gates in the kubelet's file that `version` lacks, or locks to another value. */
export function obsoleteKubeletGates({ machine }: MachineConfig, version: string): Violation[] {
  const given = machine.kubelet?.extraConfig?.featureGates;
  if (!isMapping(given)) return [];
  const { gates, lockedGates, minor } = programOptions("kubelet", version);
  return Object.entries(given).flatMap(([name, value]) => {
    const cause = gates.removed.has(name)
      ? "no longer has this feature gate"
      : lockedGates.has(`${name}=${!value}`) && `locks this feature gate to ${!value}`;
    const path = ["machine", "kubelet", "extraConfig", "featureGates", name];
    return cause ? violation(path, `ignored because Kubernetes ${minor} ${cause}`) : [];
  });
}

/**
 * Removes the sizes of node subnets that kube-controller-manager refuses: those of an address
 * family without a pod network, and per-family sizes next to `node-cidr-mask-size` in a
 * single-stack cluster. Dual-stack templates often have them.
 */
function dropMaskSizes({ cluster }: Mutable<MachineConfig>, note: Note): void {
  const args = cluster.controllerManager?.extraArgs;
  const subnets = cluster.network?.podSubnets ?? [];
  for (const family of [4, 6]) {
    const flag = `node-cidr-mask-size-ipv${family}`;
    if (args?.[flag] === undefined) continue;
    const hasNetwork = subnets.length === 0
      ? family === 4
      : subnets.some((subnet) => subnet.includes(":") === (family === 6));
    const reason = !hasNetwork
      ? `there is no IPv${family} pod subnet`
      : subnets.length < 2 && args["node-cidr-mask-size"] !== undefined
      ? "node-cidr-mask-size is set"
      : undefined;
    if (reason === undefined) continue;
    delete args[flag];
    note(["cluster", "controllerManager", "extraArgs", flag], `ignored because ${reason}`);
  }
}

/** Flags that protect the cluster. Without them, its data or its API could be open to others. */
const PROTECTION =
  /^(admission-control-config|audit-policy|authentication|authorization|encryption-provider|token-auth)-/;

/** Returns the prefix that the flags of a certificate and of its private key have in common. */
function keyPairOf(flag: string): string {
  return flag.replace(/-(signing-)?(private-)?(certificate|cert|key)(-?file)?$/, "");
}

/**
 * Removes flags with files that a program of the control plane cannot read, because it would not
 * start. Keeps those that protect the cluster. Certificates and their keys are only removed
 * together.
 */
function dropMissingFiles(config: Mutable<MachineConfig>, note: Note): void {
  const { apiServer, controllerManager, scheduler } = config.cluster;
  for (const [name, section] of Object.entries({ apiServer, controllerManager, scheduler })) {
    if (!section?.extraArgs) continue;
    const { extraArgs, extraVolumes = [] } = section;
    const hasKmsV1 = /\bKMSv1=(true|t|1)\b/i.test(extraArgs["feature-gates"] ?? "");
    const faultOf = (flag: string) =>
      fileFault(flag, extraArgs[flag] ?? "", extraVolumes, config.machine.files, hasKmsV1);
    const flags = Object.keys(extraArgs);
    const unusable = flags.filter((flag) => faultOf(flag) !== undefined);
    for (const flag of flags) {
      const other = unusable.find((name) => keyPairOf(name) === keyPairOf(flag));
      if (other === undefined) continue;
      const fault = faultOf(flag) ?? `${other} cannot be used`;
      const isKept = PROTECTION.test(flag);
      const effect = isKept ? "the component will not start" : "this setting is ignored";
      note(["cluster", name, "extraArgs", flag], `${fault}; ${effect}`);
      if (!isKept) delete extraArgs[flag];
    }
  }
}

type Mount = NonNullable<
  NonNullable<MachineConfig["machine"]["kubelet"]>["extraMounts"]
>[number];

/**
 * Returns whether a mount is a bind mount. Also accepts the form of fstab: type `none` or option
 * `bind`.
 */
export function isBindMount({ type, options }: Pick<Mount, "type" | "options">): boolean {
  return /^(r?bind|none)?$/i.test(type) ||
    options.some((text) => text.split(",").some((option) => /^r?bind$/.test(option)));
}

/** Options of a bind mount, as runc knows them. */
const BIND_OPTION =
  /^(r?(bind|private|shared|slave|unbindable|ro|rw|(no|strict|nostrict|norel|rel)?atime|(no)?(suid|dev|exec|diratime|symfollow))|(no)?(iversion|lazytime|mand)|a?sync|dirsync|silent|loud|defaults)$/;

/**
 * Removes the options of bind mounts that are not in `BIND_OPTION`. Talos 0.9 ignored them, but
 * runc would not start the kubelet.
 */
function dropMountOptions({ machine: { kubelet } }: Mutable<MachineConfig>, note: Note): void {
  for (const [i, mount] of (kubelet?.extraMounts ?? []).entries()) {
    if (!isBindMount(mount)) continue;
    // As in /etc/fstab, one string may contain several options.
    const given = mount.options.flatMap((text) => text.split(",")).filter((text) => text !== "");
    const others = given.filter((option) => !BIND_OPTION.test(option));
    if (others.length === 0) continue;
    const path = ["machine", "kubelet", "extraMounts", i, "options"];
    note(path, `these options have no effect on a bind mount: ${shorten(others.join(", "))}`);
    mount.options = given.filter((option) => !others.includes(option));
  }
}

/**
 * Converts audit policies of alpha and beta versions to v1, which has the same fields. The API
 * server does not start with the old versions.
 */
function convertAuditPolicies({ machine }: Mutable<MachineConfig>, note: Note): void {
  for (const [i, file] of (machine.files ?? []).entries()) {
    const content = file.content.replace(/\baudit\.k8s\.io\/v1(alpha|beta)1\b/g, "audit.k8s.io/v1");
    if (content === file.content) continue;
    file.content = content;
    note(
      ["machine", "files", i, "content"],
      "using audit.k8s.io/v1, the only audit policy version that Kubernetes supports",
    );
  }
}

/**
 * Moves settings for containerd to a file of their own. TOML allows each table only once, so they
 * cannot be appended to the file of the image.
 */
function moveContainerdSettings({ machine }: Mutable<MachineConfig>, note: Note): void {
  for (const [i, file] of (machine.files ?? []).entries()) {
    const part = CONTAINERD_PARTS.exec(file.path)?.[1];
    if (part !== undefined) {
      file.path = `/var/cri/conf.d/${part}.toml`;
      if (file.op === "overwrite") file.op = "create";
    }
    if (file.path !== CONTAINERD_CONFIG || file.op !== "append") continue;
    file.path = `/var/cri/conf.d/appended-${i}.toml`;
    file.op = "create";
    note(["machine", "files", i, "path"], `the contents will be written to ${file.path} instead`);
  }
}

/**
 * Makes the endpoint an https URL. The Kubernetes API has no other scheme, and some programs cannot
 * parse a URL without one.
 */
function completeEndpoint({ cluster: { controlPlane } }: Mutable<MachineConfig>, note: Note): void {
  const { endpoint } = controlPlane;
  if (endpoint === "" || /^https:\/\//i.test(endpoint)) return;
  const authority = endpoint.replace(/^http:\/\//i, "");
  const url = `https://${authority}`;
  if (authority.includes("://") || !URL.canParse(url)) return;
  note(
    ["cluster", "controlPlane", "endpoint"],
    `the Kubernetes API requires https; using ${hideSecrets(url)}`,
  );
  controlPlane.endpoint = url;
}

/** Converts booleans in sysctls to numbers, which are all that the kernel accepts. */
function convertSysctls({ machine: { sysctls = {} } }: Mutable<MachineConfig>, note: Note): void {
  for (const [name, value] of Object.entries(sysctls)) {
    if (!/^(true|yes|on|false|no|off)$/i.test(value)) continue;
    sysctls[name] = /^(true|yes|on)$/i.test(value) ? "1" : "0";
    note(["machine", "sysctls", name], `using ${sysctls[name]} instead of ${value}`);
  }
}

/**
 * Renames `lo0` to `lo`. The guide of Talos 0.9 uses that name, which the loopback interface has on
 * BSD.
 */
function renameLoopback({ machine: { network } }: Mutable<MachineConfig>, note: Note): void {
  for (const [i, device] of (network?.interfaces ?? []).entries()) {
    const { interface: name, dummy, bond, wireguard, ignore } = device;
    if (name !== "lo0" || dummy || bond || wireguard || ignore) continue;
    device.interface = "lo";
    note(["machine", "network", "interfaces", i, "interface"], "using lo instead of lo0");
  }
}

/**
 * Removes invalid certificates for registries. containerd would pull nothing from a registry if one
 * of its mirrors has one. The warning about values that are not in PEM is in another rule.
 */
function dropCertificates({ machine }: Mutable<MachineConfig>, note: Note): void {
  for (const [host, { tls }] of Object.entries(machine.registries?.config ?? {})) {
    if (tls?.ca) {
      tls.ca = certificatesIn(tls.ca);
      if (tls.ca === "") delete tls.ca;
    }
    const { crt = "", key = "" } = tls?.clientIdentity ?? {};
    if (!tls || crt === "" || key === "") continue;
    const isPair = resultOf(() => keyMatches(crt, key));
    if (isPair) continue;
    delete tls.clientIdentity;
    if (isPair === undefined) continue;
    const path = ["machine", "registries", "config", host, "tls", "clientIdentity"];
    note(path, "ignored because the private key does not match the certificate");
  }
}

/**
 * Returns the valid certificates in a text, without indentation. Go programs do not find them
 * otherwise.
 */
function certificatesIn(pem: string): string {
  const certificates = resultOf(() => splitCertificates(pem)) ?? [];
  return certificates.filter((one) => resultOf(() => new X509Certificate(one))).join("");
}

/** Returns the result of `read`, or undefined if it throws. */
function resultOf<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

/** The registry of Kubernetes' images, and its name before 2023. */
const KUBERNETES_REGISTRY = "registry.k8s.io";
const FORMER_KUBERNETES_REGISTRY = "k8s.gcr.io";

function completeRegistries({ machine }: Mutable<MachineConfig>, note: Note): void {
  const { registries } = machine;
  if (!registries) return;
  const { mirrors = {}, config = {} } = registries;
  for (const url of Object.keys(config).filter((name) => DOCKER_HUB_URL.test(name))) {
    const other = Object.keys(config).find((name) => /(^|\.)docker\.io$/.test(name));
    if (other) {
      note(["machine", "registries", "config", url], `ignored; merge this entry into ${other}`);
    } else config["docker.io"] = config[url]!;
    delete config[url];
  }
  for (const [host, mirror] of Object.entries(mirrors)) {
    mirror.endpoints = mirror.endpoints.map((endpoint, i) => {
      const url = endpoint.includes("://") ? undefined : mirrorUrl(endpoint);
      if (!url) return endpoint;
      const path = ["machine", "registries", "mirrors", host, "endpoints", i];
      const address = endpoint.replace(/^.*@/, "");
      note(
        path,
        `no scheme given, so https://${address} is used; add http:// if the mirror does ` +
          "not use TLS",
      );
      return `https://${endpoint}`;
    });
  }
  const former = mirrors[FORMER_KUBERNETES_REGISTRY];
  if (former && !mirrors[KUBERNETES_REGISTRY]) {
    mirrors[KUBERNETES_REGISTRY] = structuredClone(former);
    const path = ["machine", "registries", "mirrors", FORMER_KUBERNETES_REGISTRY];
    note(
      path,
      `this mirror is also used for ${KUBERNETES_REGISTRY}, which has replaced this registry`,
    );
  }
}
