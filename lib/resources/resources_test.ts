import assert from "node:assert/strict";
import { parse } from "yaml";
import { find, MemoryState } from "$lib/cosi/mod.ts";
import {
  aliasesOf,
  Catalog,
  columnText,
  define,
  definitionId,
  definitionSpec,
  displayType,
  EtcdSecrets,
  KubernetesControlPlaneConfig,
  MachineConfig,
  MachineType,
  Namespace,
  NODE_DEFINITIONS,
  nodeCatalog,
  ResourceDefinition,
  RootSecrets,
  Service,
  specYaml,
  StaticPodStatus,
} from "./mod.ts";

/** The kinds that a node serves: type, display type, default namespace, aliases, columns. */
const CONTRACT: readonly (readonly [string, string, string, string, string])[] = [
  ["Namespaces.meta.cosi.dev", "Namespace", "meta", "ns", ""],
  ["ResourceDefinitions.meta.cosi.dev", "ResourceDefinition", "meta", "rd rds", ""],
  [
    "BootstrapStatuses.v1alpha1.talos.dev",
    "BootstrapStatus",
    "runtime",
    "bootstrapStatus bs",
    "Self Hosted",
  ],
  ["Services.v1alpha1.talos.dev", "Service", "runtime", "svc", "Running,Healthy"],
  ["TimeStatuses.v1alpha1.talos.dev", "TimeStatus", "runtime", "ts", "Synced"],
  [
    "UpgradeStatuses.v1alpha1.talos.dev",
    "UpgradeStatus",
    "runtime",
    "us",
    "Release,Slot,State,Message",
  ],
  [
    "PlatformMetadatas.runtime.talos.dev",
    "PlatformMetadata",
    "runtime",
    "",
    "Platform,Hostname,External",
  ],
  ["MachineConfigs.config.talos.dev", "MachineConfig", "config", "mc mcs", ""],
  ["MachineTypes.config.talos.dev", "MachineType", "config", "mt mts", "Type"],
  ["ConfigChanges.config.talos.dev", "ConfigChange", "config", "", "Time,State,Detail"],
  ["PendingConfigs.config.talos.dev", "PendingConfig", "config", "", ""],
  ["Problems.v1alpha1.talos.dev", "Problem", "runtime", "", "Since,Detail"],
  [
    "InvalidSettings.config.talos.dev",
    "InvalidSetting",
    "config",
    "is",
    "Line,Problem",
  ],
  [
    "KubernetesControlPlaneConfigs.config.talos.dev",
    "KubernetesControlPlaneConfig",
    "config",
    "kcpc kcpcs",
    "",
  ],
  ["Manifests.kubernetes.talos.dev", "Manifest", "controlplane", "", ""],
  ["ManifestStatuses.kubernetes.talos.dev", "ManifestStatus", "controlplane", "ms", ""],
  ["StaticPods.kubernetes.talos.dev", "StaticPod", "controlplane", "sp sps", ""],
  [
    "StaticPodStatuses.kubernetes.talos.dev",
    "StaticPodStatus",
    "controlplane",
    "podstatus sps",
    "Ready",
  ],
  [
    "SecretStatuses.kubernetes.talos.dev",
    "SecretStatus",
    "controlplane",
    "ss",
    "Ready,Secrets Version",
  ],
  ["EtcdSecrets.secrets.talos.dev", "EtcdSecret", "secrets", "es", ""],
  ["KubernetesSecrets.secrets.talos.dev", "KubernetesSecret", "secrets", "ks", ""],
  ["RootSecrets.secrets.talos.dev", "RootSecret", "secrets", "rootSecret rootSecrets rs", ""],
  ["CaStatuses.secrets.talos.dev", "CaStatus", "secrets", "", "Signed By,Accepted,Waiting For"],
  // Kinds of later Talos releases.
  ["Endpoints.kubernetes.talos.dev", "Endpoint", "controlplane", "", "Addresses"],
  ["KubePrismEndpoints.kubernetes.talos.dev", "KubePrismEndpoint", "controlplane", "", "Health"],
  [
    "LinkStatuses.net.talos.dev",
    "LinkStatus",
    "network",
    "link links",
    "Type,Kind,Hw Addr,Operational State,Link State",
  ],
  [
    "AddressStatuses.net.talos.dev",
    "AddressStatus",
    "network",
    "address addresses",
    "Address,Link",
  ],
  [
    "RouteStatuses.net.talos.dev",
    "RouteStatus",
    "network",
    "route routes",
    "Destination,Gateway,Link,Metric",
  ],
  [
    "ResolverStatuses.net.talos.dev",
    "ResolverStatus",
    "network",
    "resolver resolvers",
    "Resolvers",
  ],
  [
    "HostnameStatuses.net.talos.dev",
    "HostnameStatus",
    "network",
    "hostname",
    "Hostname,Domainname",
  ],
  ["NodeAddresses.net.talos.dev", "NodeAddress", "network", "", "Addresses"],
  ["MachineStatuses.runtime.talos.dev", "MachineStatus", "runtime", "", "Stage,Ready"],
  [
    "Disks.block.talos.dev",
    "Disk",
    "runtime",
    "",
    "Size,Read Only,Transport,Rotational,WWID,Model,Serial",
  ],
  ["SystemDisks.block.talos.dev", "SystemDisk", "runtime", "", "Disk"],
  ["VolumeStatuses.block.talos.dev", "VolumeStatus", "runtime", "", "Phase,Location,Size"],
  ["Members.cluster.talos.dev", "Member", "cluster", "", "Hostname,Machine Type,OS,Addresses"],
  ["Infos.cluster.talos.dev", "Info", "cluster", "", "Cluster Name"],
  ["Nodenames.kubernetes.talos.dev", "Nodename", "k8s", "", "Nodename"],
  ["KubeletSpecs.kubernetes.talos.dev", "KubeletSpec", "k8s", "", "Image"],
  ["Diagnostics.runtime.talos.dev", "Diagnostic", "runtime", "", "Message"],
  [
    "ExtensionStatuses.runtime.talos.dev",
    "ExtensionStatus",
    "runtime",
    "extensions",
    "Name,Version",
  ],
  ["AvailableExtensions.runtime.talos.dev", "AvailableExtension", "runtime", "", "Description"],
  ["KernelArgumentStatuses.runtime.talos.dev", "KernelArgumentStatus", "runtime", "", "Added"],
];

Deno.test("NODE_DEFINITIONS contains exactly the expected kinds", () => {
  const types = NODE_DEFINITIONS.map(({ type }) => type).sort();
  assert.deepEqual(types, CONTRACT.map(([type]) => type).sort());
});

for (const [type, display, namespace, short, columns] of CONTRACT) {
  Deno.test(`${display} has the expected names, namespace and columns`, () => {
    const definition = NODE_DEFINITIONS.find((known) => known.type === type)!;
    assert.equal(displayType(definition), display);
    assert.equal(definition.namespace, namespace);
    assert.equal(definition.printColumns.map(({ name }) => name).join(","), columns);
    const plural = type.split(".")[0]!.toLowerCase();
    const derived = [plural, display.toLowerCase(), ...dotted(type)];
    const names = aliasesOf(definition).filter((alias) => !derived.includes(alias));
    assert.equal(names.join(" "), short);
    for (const alias of derived) assert.ok(aliasesOf(definition).includes(alias), alias);
  });
}

function dotted(type: string): string[] {
  const [first, second, third] = type.toLowerCase().split(".");
  return [`${first}.${second}`, `${first}.${second}.${third}`];
}

Deno.test("definitionSpec() of ResourceDefinition returns the documented spec", () => {
  assert.equal(
    specYaml(ResourceDefinition, definitionSpec(ResourceDefinition)),
    `type: ResourceDefinitions.meta.cosi.dev
displayType: ResourceDefinition
aliases:
    - resourcedefinitions
    - resourcedefinition
    - resourcedefinitions.meta
    - resourcedefinitions.meta.cosi
    - rd
    - rds
printColumns: []
defaultNamespace: meta
`,
  );
});

Deno.test("definitionSpec() of Service contains its columns", () => {
  assert.deepEqual(parse(specYaml(ResourceDefinition, definitionSpec(Service))).printColumns, [
    { name: "Running", jsonPath: "{.running}" },
    { name: "Healthy", jsonPath: "{.healthy}" },
  ]);
});

Deno.test("Catalog has no ambiguous name except sps", () => {
  assert.deepEqual(nodeCatalog().ambiguous(), ["sps"]);
  assert.deepEqual(nodeCatalog().resolve("sps"), {
    kind: "ambiguous",
    types: ["StaticPods.kubernetes.talos.dev", "StaticPodStatuses.kubernetes.talos.dev"],
  });
});

for (const definition of NODE_DEFINITIONS) {
  Deno.test(`Catalog resolves every name of ${definition.type} in any case`, () => {
    const catalog = nodeCatalog();
    for (const name of [definition.type, definitionId(definition), ...aliasesOf(definition)]) {
      if (name === "sps") continue;
      for (const written of [name, name.toUpperCase(), name.toLowerCase()]) {
        assert.deepEqual(catalog.resolve(written), { kind: "found", definition }, written);
      }
    }
  });
}

Deno.test("Catalog does not resolve unknown names or properties of Object", () => {
  for (const name of ["", "pods", "services.v1alpha2", "constructor", "__proto__"]) {
    assert.deepEqual(nodeCatalog().resolve(name), { kind: "unknown" });
  }
  assert.equal(nodeCatalog().hasNamespace("toString"), false);
});

Deno.test("Catalog gets no new ambiguous name from a kind with initials: false", () => {
  const later = define({
    type: "StatusPages.kubernetes.talos.dev",
    namespace: "controlplane",
    aliases: ["page"],
    initials: false,
  });
  assert.deepEqual(new Catalog([...NODE_DEFINITIONS, later]).ambiguous(), ["sps"]);
});

Deno.test("Catalog rejects a duplicate kind and an unknown namespace", () => {
  assert.throws(() => new Catalog([Service, Service]), /it already exists/);
  const lost = define({ type: "Things.example.org", namespace: "nowhere" });
  assert.throws(() => new Catalog([lost]), /unknown namespace "nowhere"/);
});

Deno.test("Catalog publishes every kind and namespace", async () => {
  const state = new MemoryState();
  await nodeCatalog().publish(state);
  const kinds = await state.list(ResourceDefinition);
  assert.deepEqual(
    kinds.map(({ metadata }) => `${metadata.id} ${metadata.version} ${metadata.namespace}`),
    CONTRACT.map(([type]) => `${type.toLowerCase()} 1 meta`).sort(),
  );
  assert.deepEqual((await state.list(Namespace)).map(({ metadata }) => metadata.id), [
    "cluster",
    "config",
    "controlplane",
    "etcd",
    "extras",
    "hardware",
    "k8s",
    "kubespan",
    "meta",
    "network",
    "runtime",
    "secrets",
  ]);
  assert.deepEqual(await find(state, Namespace, "runtime"), {
    description: "The current state of this machine and its services.",
  });
});

Deno.test("define() rejects an invalid type", () => {
  for (const type of ["services.v1alpha1.talos.dev", "Services", "S.x", "Ser_vices.x"]) {
    assert.throws(() => define({ type, namespace: "meta" }), TypeError);
  }
});

Deno.test("specYaml() of MachineConfig returns the submitted text", () => {
  const text = "version: v1alpha1 # The file format\n# a comment\nmachine: {}\n";
  assert.equal(specYaml(MachineConfig, { text, config: {} }), text);
});

Deno.test("specYaml() formats a scalar, and encodes certificates and keys as base64", () => {
  assert.equal(specYaml(MachineType, "controlplane"), "controlplane\n");
  const pair = { crt: "CERT", key: "KEY" };
  assert.equal(
    specYaml(EtcdSecrets, { etcdPeer: pair }),
    "etcdPeer:\n    crt: Q0VSVA==\n    key: S0VZ\n",
  );
  const root = {
    name: "c",
    endpoint: "https://1.2.3.4:6443",
    certSANs: [],
    apiServerIPs: ["10.96.0.1"],
    dnsDomain: "cluster.local",
    ca: pair,
    acceptedCAs: "CERT",
    serviceAccount: { key: "KEY" },
    aggregatorCA: pair,
    aesCBCEncryptionSecret: "s",
    bootstrapTokenID: "a",
    bootstrapTokenSecret: "b",
  };
  const view = parse(specYaml(RootSecrets, root));
  assert.deepEqual(view.aggregatorCA, { crt: "Q0VSVA==", key: "S0VZ" });
  assert.deepEqual(view.serviceAccount, { key: "S0VZ" });
  assert.equal(view.acceptedCAs, "Q0VSVA==");
  assert.equal(specYaml(Service, undefined), "");
});

Deno.test("KubernetesControlPlaneConfig.view() renames the field server to string, as Talos 0.9 does", () => {
  const view = KubernetesControlPlaneConfig.view({ server: "https://x:6443" } as never);
  assert.deepEqual(view, { string: "https://x:6443" });
});

const CONDITIONS = {
  conditions: [{ type: "Initialized", status: "True" }, { type: "Ready", status: "False" }],
};
for (
  const [spec, path, text] of [
    [{ running: true }, "{.running}", "true"],
    ["controlplane", "{@}", "controlplane"],
    [CONDITIONS, StaticPodStatus.printColumns[0]!.jsonPath, "False"],
    [{ conditions: [] }, StaticPodStatus.printColumns[0]!.jsonPath, ""],
    [{}, StaticPodStatus.printColumns[0]!.jsonPath, ""],
    [CONDITIONS, "{.conditions[*].type}", "Initialized Ready"],
    [{ a: { b: 1 } }, "{.a}", '{"b":1}'],
    [{ version: "" }, "{.version}", ""],
    [undefined, "{.version}", ""],
  ] as const
) {
  Deno.test(`columnText() of ${path} returns "${text}" for ${JSON.stringify(spec)}`, () => {
    assert.equal(columnText(spec, path), text);
  });
}
