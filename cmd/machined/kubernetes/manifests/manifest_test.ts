import assert from "node:assert/strict";
import { aborted } from "$lib/clock/mod.ts";
import { eventually } from "$lib/clock/testing.ts";
import { KUBERNETES_VERSION } from "$lib/config/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { type Problem, problemIn, problemText } from "$lib/problems/mod.ts";
import {
  type ExtraManifestsConfig,
  KubernetesControlPlaneConfig,
  Manifest,
  Service,
  type SystemManifestsConfig,
  VERSION_MANIFEST,
} from "$lib/resources/mod.ts";
import { minorVersion } from "$lib/version/kubernetes.ts";
import { putControlPlane, testConfig, testSecrets, withCluster } from "../../testing.ts";
import { controlPlaneConfigs } from "../control_plane/config.ts";
import { ExtraManifestController, fetchText, ManifestController, UserManifest } from "./apply.ts";
import { applyOrder, systemManifests } from "./cluster.ts";
import { parseManifest, readManifest } from "./parse.ts";

async function manifestConfig(
  cluster: Parameters<typeof withCluster>[1] = {},
): Promise<SystemManifestsConfig> {
  const configs = controlPlaneConfigs(withCluster(await testConfig(), cluster).config);
  return (configs as Record<string, unknown>)["system-manifests"] as SystemManifestsConfig;
}

const ALWAYS = [
  "00-kubelet-bootstrapping-token",
  "01-csr-node-bootstrap",
  "01-csr-renewal-role-binding",
  "01-node-deletion",
  "01-node-probes",
];

for (
  const { name, cluster, want } of [
    {
      name: "contain network, proxy and DNS by default",
      cluster: {},
      want: [
        "05-flannel",
        "10-kube-proxy",
        "11-core-dns",
        "11-core-dns-svc",
        "11-kube-config-in-cluster",
      ],
    },
    {
      name: "omit disabled components",
      cluster: {
        proxy: { disabled: true },
        network: {
          cni: { name: "custom" },
          dnsDomain: "",
          podSubnets: ["10.1.0.0/16"],
          serviceSubnets: ["fc00:1::/108"],
        },
      },
      want: ["11-core-dns", "11-core-dns-svc", "11-kube-config-in-cluster"],
    },
  ]
) {
  Deno.test(`systemManifests() ${name}`, async () => {
    const { root } = await testSecrets();
    const manifests = systemManifests(await manifestConfig(cluster), root);
    assert.deepEqual(Object.keys(manifests).sort(), [...ALWAYS, ...want]);
  });
}

Deno.test("systemManifests() match the golden file", async () => {
  const { root } = await testSecrets();
  const token = { bootstrapTokenID: "abcdef", bootstrapTokenSecret: "0123456789abcdef" };
  const manifests = systemManifests(await manifestConfig(), { ...root, ...token });
  const golden = new URL("../testdata/manifests.json", import.meta.url);
  const text = JSON.stringify(manifests, null, 2) + "\n";
  if (Deno.env.has("UPDATE_GOLDEN")) await Deno.writeTextFile(golden, text);
  assert.equal(text, await Deno.readTextFile(golden));
});

Deno.test("ManifestController removes kube-proxy when the configuration disables it", async () => {
  await using world = new ControllerHarness(new ManifestController());
  await putControlPlane(world);
  await world.until(Manifest, "10-kube-proxy");
  const without = await manifestConfig({ proxy: { disabled: true } });
  await world.put(KubernetesControlPlaneConfig, "system-manifests", without);
  await world.until(Manifest, "10-kube-proxy", (spec) => spec === undefined);
  assert.ok(await world.find(Manifest, "11-core-dns"));
});

Deno.test("ManifestController records the minor version of the API server", async () => {
  await using world = new ControllerHarness(new ManifestController());
  await putControlPlane(world);
  const name = `"talos-kubernetes-${minorVersion(KUBERNETES_VERSION)}"`;
  await world.until(Manifest, VERSION_MANIFEST, (spec) => JSON.stringify([spec]).includes(name));
});

const TWO = `
apiVersion: v1
kind: Namespace
metadata: { name: a }
---
# nothing
---
apiVersion: v1
kind: List
items:
  - apiVersion: v1
    kind: ConfigMap
    metadata: { name: b, namespace: a }
`;

/** Returns the problem of the controller that has failed. */
function problemOf({ engine }: ControllerHarness): Problem | undefined {
  return problemIn([...engine.errors().values()][0]);
}

Deno.test("ExtraManifestController fetches each URL once with its headers, and reports errors", async () => {
  const seen: string[] = [];
  let broken = true;
  await using server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, (request) => {
    const { pathname } = new URL(request.url);
    seen.push(`${pathname} ${request.headers.get("token")}`);
    if (pathname === "/bad.yaml" && broken) return new Response("kind: [", { status: 200 });
    return new Response(TWO);
  });
  const base = `http://127.0.0.1:${server.addr.port}`;
  const source = (path: string) => ({
    url: `${base}${path}`,
    priority: "99",
    extraHeaders: { token: "t" },
  });
  const config: ExtraManifestsConfig = {
    extraManifests: [source("/good.yaml"), source("/bad.yaml")],
  };
  await using world = new ControllerHarness(new ExtraManifestController({ fetchText }));
  await world.put(KubernetesControlPlaneConfig, "extra-manifests", config);
  await world.settled();
  assert.deepEqual(seen, []);
  await world.put(Service, "networkd", { running: true, healthy: true });
  const objects = await world.until(UserManifest, `99-${base}/good.yaml`);
  assert.deepEqual(objects?.map(({ kind }) => kind), ["Namespace", "ConfigMap"]);
  while (!world.lines.some((line) => line.includes("Cannot read manifest"))) {
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
  await eventually(() => assert.equal(problemOf(world)?.code, "manifest.fetchFailed"));
  assert.equal(world.lines.some((line) => line.includes("token")), false);
  broken = false;
  await world.until(UserManifest, `99-${base}/bad.yaml`);
  assert.equal(seen.filter((line) => line === "/good.yaml t").length, 1);
});

Deno.test("ExtraManifestController does not wait for servers that do not respond", async () => {
  const source = (url: string) => ({ url, priority: "99", extraHeaders: {} });
  const inline = { ...source("inline"), text: TWO };
  const config: ExtraManifestsConfig = {
    extraManifests: [source("http://silent"), source("http://good"), inline],
  };
  const controller = new ExtraManifestController({
    fetchText: async (url, { signal }) => {
      if (url === "http://silent") await aborted(signal);
      return TWO;
    },
  });
  await using world = new ControllerHarness(controller);
  await world.put(Service, "networkd", { running: true, healthy: true });
  await world.put(KubernetesControlPlaneConfig, "extra-manifests", config);
  await world.until(UserManifest, "99-http://good");
  await world.until(UserManifest, "99-inline");
});

Deno.test("ExtraManifestController drops a removed manifest while another URL is dead", async () => {
  const dead = { url: "http://dead", priority: "99", extraHeaders: {} };
  const inline = { ...dead, url: "inline", text: TWO };
  const controller = new ExtraManifestController({
    fetchText: () => Promise.reject(new Error("dead")),
  });
  await using world = new ControllerHarness(controller);
  const configure = (...extraManifests: ExtraManifestsConfig["extraManifests"]) =>
    world.put(KubernetesControlPlaneConfig, "extra-manifests", { extraManifests });
  await world.put(Service, "networkd", { running: true, healthy: true });
  await configure(dead, inline);
  await world.until(UserManifest, "99-inline");
  await configure(dead);
  await world.until(UserManifest, "99-inline", (spec) => spec === undefined);
});

Deno.test("ExtraManifestController takes manifests from the configuration before there is a network", async () => {
  const manifest = { name: "two", contents: TWO };
  const { config } = withCluster(await testConfig("controlplane"), { inlineManifests: [manifest] });
  const spec = (controlPlaneConfigs(config) as Record<string, unknown>)["extra-manifests"];
  await using world = new ControllerHarness(new ExtraManifestController({ fetchText }));
  await world.put(KubernetesControlPlaneConfig, "extra-manifests", spec as ExtraManifestsConfig);
  const objects = await world.until(UserManifest, "99-two");
  assert.deepEqual(objects?.map(({ kind }) => kind), ["Namespace", "ConfigMap"]);
});

Deno.test("ExtraManifestController names the field of an inline manifest that is not valid", async () => {
  const extraManifests = [{ url: "a", text: "kind: [", priority: "99", extraHeaders: {} }];
  await using world = new ControllerHarness(new ExtraManifestController({ fetchText }));
  await world.put(KubernetesControlPlaneConfig, "extra-manifests", { extraManifests });
  const problem = await eventually(() => problemOf(world) ?? false);
  assert.match(problemText(problem), /^Cannot read manifest "a": .* cluster\.inlineManifests/);
});

/** The start of a ConfigMap whose field `data` follows. */
const MAP = "apiVersion: v1\nkind: ConfigMap\nmetadata: { name: a }\ndata: ";

for (
  const [name, text, message] of [
    ["too many values", `${MAP}[${"a,".repeat(200_000)}]`, /the file contains too many values/],
    ["a value of 4 MB", `${MAP}"${"a".repeat(4_000_000)}"`, /a value that is too large/],
    [
      "a small text that aliases make large",
      `${MAP}[&a "${"a".repeat(100_000)}", ${"*a, ".repeat(50)}]`,
      /ConfigMap a is larger than 3 MiB/,
    ],
    ["a scalar", "just text", /document 1: it is not a mapping/],
    ["no kind", "apiVersion: v1", /"kind" is missing/],
    ["no name", "apiVersion: v1\nkind: Pod", /the Pod is missing "metadata.name"/],
    ["broken YAML", "a: [", /Cannot read manifest "x"/],
    [
      "broken YAML, and keeps its text out of the error",
      'a: "secret" b',
      /^((?!secret).)*line 1 is not valid YAML$/,
    ],
  ] as const
) {
  Deno.test(`parseManifest() refuses ${name}`, () => {
    assert.throws(() => parseManifest(text, "x"), message);
  });
}

Deno.test("readManifest() does not block the event loop while it parses a large manifest", async () => {
  const program = new URL("../../../node/main.ts", import.meta.url).href;
  const object = `${MAP}[${"a,".repeat(20_000)}]\n`;
  const large = `${object}---\n${object}`;
  let turns = 0;
  const timer = setInterval(() => turns++, 5);
  const objects = await readManifest(large, "x", program);
  clearInterval(timer);
  assert.deepEqual(objects.map(({ kind }) => kind), ["ConfigMap", "ConfigMap"]);
  assert.ok(turns > 3, `${turns} turns`);
  await assert.rejects(readManifest(`${large}a: [`, "x", program), {
    name: "SyntaxError",
    message: /^Cannot read manifest "x": line \d+ is not valid YAML$/,
  });
});

Deno.test("parseManifest() reads octal file modes, booleans and merged mappings like kubectl", () => {
  const text = `
apiVersion: v1
kind: Secret
metadata: &same
  name: a
volume:
  <<: *same
  defaultMode: 0644
  optional: yes
  port: 8080
  text: "off"
`;
  assert.deepEqual(parseManifest(text, "x"), [{
    apiVersion: "v1",
    kind: "Secret",
    metadata: { name: "a" },
    volume: { name: "a", defaultMode: 0o644, optional: true, port: 8080, text: "off" },
  }]);
});

Deno.test("applyOrder() puts namespaces and CustomResourceDefinitions first, and keeps the order of other objects", () => {
  const kinds = ["Pod", "CustomResourceDefinition", "Namespace", "ConfigMap"];
  const objects = kinds.map((kind) => ({ apiVersion: "v1", kind, metadata: { name: "x" } }));
  assert.deepEqual(applyOrder(objects).map(({ kind }) => kind), [
    "Namespace",
    "CustomResourceDefinition",
    "Pod",
    "ConfigMap",
  ]);
});
