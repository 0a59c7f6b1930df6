import assert from "node:assert/strict";
import { isAlias, isMap, isSeq, type Node } from "yaml";
import { keyText, resolveAliases } from "./yaml.ts";
import { encodeConfig } from "./encode.ts";
import type { Finding } from "./finding.ts";
import { parseConfig } from "./parse.ts";
import type { SchemaNode } from "./schema/builder.ts";
import { document, schemaPaths } from "./schema/document.ts";
import { type SuiteFile, suiteFiles } from "./testing/suite.ts";
import { RULES } from "./validate/validate.ts";

const valid = await suiteFiles("valid");
const invalid = await suiteFiles("invalid");

for (const file of valid) {
  Deno.test(`parseConfig() loads valid/${file.name}, and encodeConfig() writes the same values`, () => {
    assert.deepEqual(file.verdict.errors, []);
    assert.equal(file.report, file.expected);
    const { config } = file.parsed;
    assert.ok(config);
    for (const comments of [true, false]) {
      const again = parseConfig(encodeConfig(config, { comments, examples: comments }));
      assert.deepEqual(again.errors, []);
      assert.deepEqual(again.config, config);
    }
  });
}

for (const file of invalid) {
  Deno.test(`validateConfig() returns the expected findings for invalid/${file.name}`, () => {
    assert.notEqual(file.expected, "", "no expectation beside the file");
    assert.equal(file.report, file.expected);
    assert.ok(file.verdict.errors.length > 0);
  });
}

Deno.test("the suite has at least thirty valid and thirty invalid files", () => {
  assert.ok(valid.length >= 30, `${valid.length} valid`);
  assert.ok(invalid.length >= 30, `${invalid.length} invalid`);
});

/**
 * The fields of Talos 0.9, listed independently of the schema so that the test finds missing ones.
 */
const FIELDS = (await Deno.readTextFile(new URL("./testdata/fields_of_0_9.txt", import.meta.url)))
  .trimEnd().split("\n");

/** Fields of later releases of Talos. */
const ADDED = [
  "cluster.allowSchedulingOnControlPlanes",
  "cluster.apiServer.authentication",
  "cluster.secretboxEncryptionSecret",
  ...["", "[].provider", "[].name", "[].secret"].map((field) => `cluster.encryptionKeys${field}`),
  "machine.registries.mirrors.<host>.overridePath",
  "machine.registries.mirrors.<host>.skipFallback",
  ...["nodeLabels", "nodeAnnotations", "nodeTaints"].map((field) => `machine.${field}`),
  ...["extraConfig", "clusterDNS", "nodeIP", "nodeIP.validSubnets"]
    .concat("defaultRuntimeSeccompProfileEnabled").map((field) => `machine.kubelet.${field}`),
  ...["apiServer", "controllerManager", "scheduler"].flatMap((name) =>
    ["env", "resources", "resources.requests", "resources.limits"]
      .map((field) => `cluster.${name}.${field}`)
  ),
  ...["", "[].name", "[].configuration"].map((end) => `cluster.apiServer.admissionControl${end}`),
  ...["", ".enabled", ".manifests"].map((end) => `cluster.externalCloudProvider${end}`),
  ...["apiServer.auditPolicy", "scheduler.config", "coreDNS.disabled", "network.cni.flannel"]
    .concat("network.cni.flannel.extraArgs", "etcd.advertisedSubnets", "etcd.listenSubnets")
    .concat("network.cni.flannel.kubeNetworkPoliciesEnabled")
    .map((field) => `cluster.${field}`),
  "machine.features",
  "machine.features.podMetadataAccess",
  ...["", ".enabled", ".resolveMemberNames"].map((end) => `machine.features.hostDNS${end}`),
  ...["machine.sysfs", "machine.udev", "machine.udev.rules"],
  "machine.features.stableHostname",
  "machine.features.workloadCheck",
  ...["", ".enabled", ".port"].map((end) => `machine.features.kubePrism${end}`),
  ...["", "[].name", "[].contents"].map((end) => `cluster.inlineManifests${end}`),
  ...["machine", "cluster"].flatMap((section) => [
    `${section}.acceptedCAs`,
    `${section}.acceptedCAs[].crt`,
  ]),
  ...["", ".address", ".port"].map((end) => `machine.metrics${end}`),
  ...["", ".ingress", ".rules"].map((end) => `machine.network.firewall${end}`),
  ...["name", "portSelector", "portSelector.ports", "portSelector.protocol", "ingress"]
    .concat("ingress[].subnet", "ingress[].except")
    .map((field) => `machine.network.firewall.rules[].${field}`),
  ...["searchDomains", "disableSearchDomain", "linkAliases", "linkAliases[].name"]
    .concat("linkAliases[].match").map((field) => `machine.network.${field}`),
  ...[
    "",
    ".interfaces",
    ".stp",
    ".stp.enabled",
    ".vlan",
    ".vlan.vlanFiltering",
    "Port",
    "Port.master",
  ]
    .map((end) => `machine.network.interfaces[].bridge${end}`),
  ...["addresses", "hardwareAddr", "routes[].source", "routes[].mtu", "dhcpOptions.ignoreHostname"]
    .concat("dhcpByDefault", "routePriorities", "vlans[].routePriorities")
    .map((field) => `machine.network.interfaces[].${field}`),
  ...["", ".interval", ".keep", ".recipients", ".s3"].map((end) => `cluster.backup${end}`),
  ...["endpoint", "region", "bucket", "prefix", "virtualHost", "accessKeyId", "secretAccessKey"]
    .map((field) => `cluster.backup.s3.${field}`),
  ...["", ".<name>.features", ".<name>.wakeOnLan"].map((end) => `machine.network.ethernet${end}`),
  ...["", ".rx", ".tx", ".other", ".combined"]
    .map((end) => `machine.network.ethernet.<name>.channels${end}`),
  ...["", ".rx", ".tx", ".rx-mini", ".rx-jumbo", ".rx-buf-len", ".cqe-size", ".tx-push"]
    .concat(".rx-push", ".tx-push-buf-len", ".tcp-data-split")
    .map((end) => `machine.network.ethernet.<name>.rings${end}`),
  ...["", "[].image"].map((end) => `machine.install.extensions${end}`),
  "machine.pods",
  "machine.watchdogTimeout",
  "machine.extensionServices",
  ...["environment", "configFiles", "configFiles[].content", "configFiles[].mountPath"]
    .map((field) => `machine.extensionServices.<name>.${field}`),
  ...["", ".enabled", ".allowedRoles", ".allowedKubernetesNamespaces"]
    .map((end) => `machine.features.kubernetesTalosAPIAccess${end}`),
  "machine.logging",
  ...["", "[].endpoint", "[].format", "[].extraTags", "[].kernel"]
    .map((end) => `machine.logging.destinations${end}`),
  "machine.network.interfaces[].deviceSelector",
  "machine.network.interfaces[].bond.deviceSelectors",
  ...["hardwareAddr", "permanentAddr", "pciID", "driver", "busPath", "physical"].flatMap((
    field,
  ) => [
    `machine.network.interfaces[].deviceSelector.${field}`,
    `machine.network.interfaces[].bond.deviceSelectors[].${field}`,
  ]),
  ...["addresses", "mtu", "dhcpOptions", "dhcpOptions.routeMetric", "dhcpOptions.ipv4"]
    .concat("dhcpOptions.ipv6", "dhcpOptions.ignoreHostname", "vip", "vip.ip", "name")
    .concat("routes[].source", "routes[].mtu")
    .map((field) => `machine.network.interfaces[].vlans[].${field}`),
];

/** The later settings for storage, which documents/volumes_test.ts covers. */
const STORAGE =
  /^machine\.(volumes|filesystemTrim|kernel|install\.diskSelector|systemDisk.*\.(tpm|lockToState|options))/;

Deno.test("the schema has exactly the fields of Talos 0.9 and the listed fields of later releases", () => {
  assert.ok(FIELDS.length > 150);
  const paths = [...schemaPaths()].map(({ path }) => path).filter((path) => !STORAGE.test(path));
  assert.deepEqual(paths.sort(), [...FIELDS, ...ADDED].sort());
});

/** Fields that the node always rejects. */
const REJECTED = ["machine.registries.config.<host>.auth.identityToken"];

for (const [kind, files] of [["a valid", valid], ["an invalid", invalid]] as const) {
  Deno.test(`the suite uses every field in ${kind} file`, () => {
    const used = new Set(files.filter(({ parsed }) => parsed.document).flatMap(usedPaths));
    const unused = FIELDS.filter((path) => !used.has(path));
    assert.deepEqual(unused, kind === "a valid" ? REJECTED : []);
  });
}

Deno.test("the suite violates every rule and the type of every field", () => {
  const broken = new Set(invalid.flatMap(({ verdict }) => verdict.errors.map(schemaPath)));
  const ruled = RULES.flatMap(({ requirements }) => Object.keys(requirements));
  const missing = [...ruled, ...FIELDS].filter((path) => !broken.has(path));
  assert.deepEqual([...new Set(missing)], []);
});

/** Returns the path of a finding in the notation of the schema. */
function schemaPath({ path }: Finding): string {
  let node: SchemaNode = document;
  let text = "";
  for (const part of path) {
    if (node.kind === "list") {
      node = node.item;
      text += "[]";
    } else if (node.kind === "map") {
      text += `.<${node.key}>`;
      node = node.value;
    } else if (node.kind === "object") {
      const field: { node: SchemaNode } | undefined = node.fields[String(part)];
      if (!field) return `${text}.${part}`;
      text += text === "" ? part : `.${part}`;
      node = field.node;
    }
  }
  // A rule about a list or mapping may report one of its entries.
  return node.kind === "scalar" && /(\[\]|\.<[a-z]+>)$/.test(text)
    ? text.replace(/(\[\]|\.<[a-z]+>)$/, "")
    : text;
}

/** Returns the schema paths that a file sets. */
function usedPaths({ parsed }: SuiteFile): string[] {
  const { document: yaml, lines } = parsed;
  assert.ok(yaml && lines);
  const { aliases } = resolveAliases(yaml, lines);
  const paths: string[] = [];
  const visit = (schema: SchemaNode, value: unknown, path: string): void => {
    const node = isAlias(value) ? aliases.get(value) : value as Node;
    if (schema.kind === "list" && isSeq(node)) {
      for (const item of node.items) visit(schema.item, item, `${path}[]`);
    } else if (schema.kind === "map" && isMap(node)) {
      for (const { value } of node.items) visit(schema.value, value, `${path}.<${schema.key}>`);
    } else if (schema.kind === "object" && isMap(node)) {
      for (const { key, value } of node.items) {
        const field = schema.fields[keyText(key) ?? ""];
        if (!field) continue;
        const below = path === "" ? `${keyText(key)}` : `${path}.${keyText(key)}`;
        paths.push(below);
        visit(field.node, value, below);
      }
    }
  };
  visit(document, yaml.contents, "");
  return paths;
}
