import assert from "node:assert/strict";
import { parse, stringify } from "yaml";
import { ARPHRD, IFF, type Link } from "$lib/codec/mod.ts";
import { KernelCmdline } from "$lib/cmdline/mod.ts";
import { formatPath, type MachineConfig } from "$lib/config/mod.ts";
import { registryHosts } from "$lib/containerd/mod.ts";
import { createCa, sans } from "$lib/pki/mod.ts";
import type { ControlPlaneConfigs } from "$lib/resources/mod.ts";
import { programEnvironment } from "../../cmd/machined/settings/environment.ts";
import { readConfig } from "../../cmd/machined/config/store.ts";
import { etcdArguments } from "../../cmd/machined/etcd/member.ts";
import { identityInputs } from "../../cmd/machined/identity/names.ts";
import { trustdEndpoints } from "../../cmd/machined/identity/trust.ts";
import { controlPlaneConfigs } from "../../cmd/machined/kubernetes/control_plane/config.ts";
import { podOf } from "../../cmd/machined/kubernetes/control_plane/controllers.ts";
import {
  apiServerFlags,
  controllerManagerFlags,
  schedulerFlags,
} from "../../cmd/machined/kubernetes/control_plane/pods.ts";
import { bytesOf } from "../../cmd/machined/settings/user_files.ts";
import { kubeletPlan } from "../../cmd/machined/kubernetes/kubelet/plan.ts";
import { kubeProxy } from "../../cmd/machined/kubernetes/manifests/kube_proxy.ts";
import { systemManifests } from "../../cmd/machined/kubernetes/manifests/cluster.ts";
import { apiServerNames } from "../../cmd/machined/kubernetes/secrets/pki.ts";
import { rootEtcd, rootKubernetes } from "../../cmd/machined/kubernetes/secrets/root_secrets.ts";
import { installArguments } from "../../cmd/machined/release/installer.ts";
import { interfacePlans } from "../../cmd/networkd/interface_plan.ts";
import { networkPlan } from "../../cmd/networkd/network_plan.ts";
import { settingsOf } from "../../cmd/networkd/settings.ts";
import { virtualChanges } from "../../cmd/networkd/virtual_plan.ts";
import { tunnelChanges } from "../../cmd/networkd/wireguard.ts";

type Json = Record<string | number, unknown>;

/** Secrets that are present but not parsed, which would take most of the time. */
const PAIR = { crt: btoa("certificate"), key: btoa("key") };
const SECRETS = {
  token: "abcdef.0123456789abcdef",
  ca: PAIR,
  aggregatorCA: PAIR,
  serviceAccount: { key: PAIR.key },
  etcd: { ca: PAIR },
};

const link = (index: number, name: string): Link => ({
  index,
  name,
  mtu: 1500,
  carrierLosses: 0,
  flags: IFF.UP | IFF.LOWER_UP,
  type: name === "lo" ? ARPHRD.LOOPBACK : ARPHRD.ETHER,
  mac: `52:54:00:12:34:0${index}`,
});
const LINKS = [link(1, "lo"), link(2, "eth0"), link(3, "eth1")];
const HOST = { hostname: "node-a", addresses: ["10.0.0.2"] };
const CMDLINE = KernelCmdline.parse("talos.platform=metal");

/** Everything that the programs of a node derive from its configuration. */
const PLANNERS: Readonly<Record<string, (config: MachineConfig) => unknown>> = {
  "API certificate": (config) => sans(identityInputs(config, HOST)?.names ?? []),
  trustd: (config) => trustdEndpoints(config, { reported: [], saved: [] }),
  environment: programEnvironment,
  files: ({ machine }) => machine.files?.map((file) => bytesOf(file, new Uint8Array())),
  registries: ({ machine }) => {
    const { files, faults } = registryHosts(machine.registries ?? {}, "/hosts");
    assert.ok(files.every(({ path }) => !path.includes("/../")));
    return faults;
  },
  installer: ({ machine }) => machine.install && installArguments(CMDLINE, machine.install),
  network({ machine: { network = null } }) {
    const settings = settingsOf({
      cmdline: "",
      configured: true,
      network,
      sharedAddresses: [],
      previousHostEntry: "",
    });
    virtualChanges(settings, LINKS, new Map());
    tunnelChanges(settings, [], new Map(), () => undefined);
    networkPlan(1, interfacePlans(settings, LINKS).interfaces, new Map(), 0);
  },
  etcd: ({ cluster }) =>
    etcdArguments(
      { name: "node-a", address: "10.0.0.2" },
      { state: "new", initialCluster: [] },
      cluster.etcd?.extraArgs ?? {},
    ),
  "etcd secrets": rootEtcd,
  "API server certificate": (config) => sans(apiServerNames(rootKubernetes(config))),
  kubelet: (config) => kubeletPlan(config, "node-a"),
  "control plane"(config) {
    const plans = controlPlaneConfigs(config) as ControlPlaneConfigs;
    for (const name of ["kube-apiserver", "kube-controller-manager", "kube-scheduler"] as const) {
      if (plans[name]) podOf(name, plans[name], { config: "1", secrets: "1" });
    }
    const manifests = plans["system-manifests"];
    if (manifests) systemManifests(manifests, rootKubernetes(config));
  },
};

/** Returns replacements for `value` that are invalid in most fields. */
function wrongValues(value: unknown): unknown[] {
  if (typeof value === "string") return ["", "://a b", "10.0.0.0/99", "a-.b"];
  return typeof value === "object" ? ["a", null] : ["a", -1];
}

/** Yields the path of every value in `node`. */
function* valuePaths(
  node: unknown,
  path: (string | number)[] = [],
): Generator<(string | number)[]> {
  if (path.length > 1) yield path;
  if (typeof node !== "object" || node === null) return;
  for (const [key, value] of Object.entries(node)) {
    yield* valuePaths(value, [...path, Array.isArray(node) ? Number(key) : key]);
  }
}

function valueAt(source: Json, path: readonly (string | number)[]): unknown {
  return path.reduce<unknown>((at, part) => (at as Json)[part], source);
}

function replaced(source: Json, path: readonly (string | number)[], value: unknown): Json {
  const copy = structuredClone(source);
  (valueAt(copy, path.slice(0, -1)) as Json)[path.at(-1)!] = value;
  return copy;
}

/**
 * Expected errors: secrets and the endpoint have no default, so Kubernetes waits and logs the
 * missing field.
 */
const REQUIRED = /^missing cluster\.\w+ secret$|^Cannot start (the kubelet|Kubernetes): cluster\./;

/** Configurations that together have every field. */
const FILES = new URL("../../lib/config/testdata/valid/", import.meta.url);

Deno.test("readConfig() repairs any single invalid value, so that no planner throws an unexpected error", async () => {
  const failures = new Set<string>();
  const tried = new Set<string>();
  for await (const { name } of Deno.readDir(FILES)) {
    if (!name.endsWith(".yaml") || /several|anchors|0_9|words/.test(name)) continue;
    const file = parse(await Deno.readTextFile(new URL(name, FILES))) as Json;
    const cluster = { ...SECRETS, ...file["cluster"] as Json };
    // Control planes use all settings.
    const machine = { ...file["machine"] as Json, type: "controlplane" };
    const source = { ...file, machine, cluster };
    for (const path of valuePaths({ machine: file["machine"], cluster: file["cluster"] })) {
      if (tried.has(formatPath(path))) continue;
      tried.add(formatPath(path));
      for (const value of wrongValues(valueAt(source, path))) {
        const text = stringify(replaced(source, path, value), { aliasDuplicateObjects: false });
        const { config } = readConfig({ source: text, mode: "metal", repair: true });
        const what = `${formatPath(path)}: ${JSON.stringify(value)}`;
        if (!config) {
          failures.add(`${what}: no configuration`);
          continue;
        }
        for (const [planner, plan] of Object.entries(PLANNERS)) {
          try {
            plan(config);
          } catch (error) {
            const { message } = error as Error;
            if (REQUIRED.test(message)) continue;
            failures.add(`${what}: ${planner}: ${message}`);
          }
        }
      }
    }
  }
  assert.ok(tried.size > 200, `${tried.size} fields`);
  assert.deepEqual([...failures], []);
});

Deno.test("Kubernetes and etcd get only flags that their versions have", async () => {
  const file = parse(await Deno.readTextFile(new URL("removed_flags.yaml", FILES))) as Json;
  const authority = await createCa({
    kind: "ecdsa-p256",
    subject: { organization: ["test"] },
    now: new Date(),
  });
  const ca = { crt: btoa(authority.crt), key: btoa(authority.key) };
  const source = { ...file, cluster: { ...SECRETS, ca, ...file["cluster"] as Json } };
  const { config } = readConfig({ source: stringify(source), mode: "metal" });
  assert.ok(config);
  const plans = controlPlaneConfigs(config) as ControlPlaneConfigs;
  const etcd = { name: "node-a", address: "10.0.0.2" };
  const extraArgs = {
    kubelet: flagsIn(kubeletPlan(config, "node-a").spec.args),
    apiServer: apiServerFlags(plans["kube-apiserver"]),
    controllerManager: controllerManagerFlags(plans["kube-controller-manager"]),
    scheduler: schedulerFlags(plans["kube-scheduler"]),
    proxy: flagsIn(JSON.stringify(kubeProxy(plans["system-manifests"])).match(/--[^"]+/g)),
    etcd: flagsIn(etcdArguments(etcd, { state: "new", initialCluster: [] }, {})),
  };
  assert.equal(extraArgs.kubelet["cloud-provider"], "external");
  assert.equal(extraArgs.apiServer["cloud-provider"], undefined);
  // `validate` knows the flags of each version.
  const { kubelet, ...components } = extraArgs;
  const sections = Object.entries(components).map(([name, flags]) => [
    name,
    { extraArgs: flags, ...name === "apiServer" ? { admissionControl: [] } : {} },
  ]);
  const own = {
    ...file,
    machine: { ...file["machine"] as Json, kubelet: { extraArgs: kubelet } },
    cluster: { ...file["cluster"] as Json, ...Object.fromEntries(sections) },
  };
  const { errors, warnings } = readConfig({ source: stringify(own), mode: "metal" });
  const messages = [...errors, ...warnings].map(({ message }) => message);
  assert.ok(messages.some((message) => message.includes("is managed by the node")));
  assert.deepEqual(messages.filter((message) => !message.includes("is managed by the node")), []);
});

/** Returns the flags of a command line. */
function flagsIn(command: readonly string[] | null | undefined): Record<string, string> {
  const flags = (command ?? []).filter((argument) => argument.startsWith("--"));
  return Object.fromEntries(flags.map((flag) => flag.slice(2).split(/=(.*)/s, 2)));
}
