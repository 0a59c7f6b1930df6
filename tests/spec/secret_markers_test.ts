/** Searches outputs for the secrets of a configuration. tests/cluster does it for a real node. */
import assert from "node:assert/strict";
import { aborted, systemClock } from "$lib/clock/mod.ts";
import {
  applyPatch,
  configDiff,
  parseConfig,
  type RawConfig,
  validateConfig,
} from "$lib/config/mod.ts";
import { until } from "$lib/cosi/mod.ts";
import { NODE_DEFINITIONS, StaticPod } from "$lib/resources/mod.ts";
import { EventRing, inProcess, LogStore, ServiceManager } from "$lib/service/mod.ts";
import { ConfigStore } from "../../cmd/machined/config/store.ts";
import { resourceControllers } from "../../cmd/machined/controllers.ts";
import { nodeRuntime } from "../../cmd/machined/runtime.ts";
import type { SchemaNode } from "../../lib/config/schema/builder.ts";
import { document } from "../../lib/config/schema/document.ts";
import { fakeKubernetesDeps, testConfig } from "../../cmd/machined/testing.ts";
import { openFolder } from "../../cmd/talosctl/folder/mod.ts";
import { redactor } from "../../cmd/talosctl/folder/sops.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { Secrets } from "../../cmd/talosctl/support/secrets.ts";
import {
  EMBEDDED_SECRETS,
  MARKER,
  markersIn,
  secretValues,
  withMarkers,
  withRefusedMarkers,
} from "../support/secret_markers.ts";
import { leaks } from "../support/support_archive.ts";
import { Home } from "./spec.ts";

const { text: PLAIN, config } = await testConfig();
const MARKED = withRefusedMarkers(withMarkers(PLAIN));

/** Returns the paths of the secret fields. A key of a map or an index of a list is `*`. */
function secretFields(node: SchemaNode, path: readonly string[] = []): (readonly string[])[] {
  if (node.kind === "scalar") return [];
  if (node.kind === "list") return secretFields(node.item, [...path, "*"]);
  if (node.kind === "map") return secretFields(node.value, [...path, "*"]);
  return Object.entries(node.fields).flatMap(([key, field]) =>
    field.secret ? [[...path, key]] : secretFields(field.node, [...path, key])
  );
}

function findingsOf(text: string): string[] {
  const { errors, warnings } = validateConfig(parseConfig(text), { mode: "metal" });
  return [...errors, ...warnings].map(({ message }) => message);
}

Deno.test("the marked configuration has a value in each secret field of the schema", () => {
  assert.deepEqual(validateConfig(parseConfig(withMarkers(PLAIN)), { mode: "metal" }).errors, []);
  const marked = secretValues(MARKED).map(([path]) => path);
  const missing = secretFields(document).filter((field) =>
    !marked.some((path) => field.every((key, i) => key === "*" || key === path[i]))
  );
  assert.deepEqual(missing.map((path) => path.join(".")), []);
});

Deno.test("no diff, warning or configuration of a bug report has a secret", () => {
  const secrets = new Secrets();
  const marked = parseConfig(MARKED);
  const outputs = new Map([
    ["added", configDiff(config, marked.config!)],
    ["removed", configDiff(marked.config!, config)],
    ["warnings", findingsOf(MARKED).join("\n")],
    ["support", secrets.hide(secrets.addConfig(MARKED)!)],
  ]);
  assert.deepEqual(leaks(outputs, markersIn(MARKED)), []);
});

function configOf(patch: object): RawConfig {
  return parseConfig(JSON.stringify({ machine: {}, cluster: {}, ...patch })).raw!;
}

Deno.test("no diff, error or support bundle has a secret that is part of an ordinary field", () => {
  const leaked = EMBEDDED_SECRETS.flatMap((patch) => {
    const text = JSON.stringify({ machine: {}, cluster: {}, ...patch });
    const secrets = new Secrets();
    const outputs = {
      added: configDiff(configOf({}), configOf(patch)),
      removed: configDiff(configOf(patch), configOf({})),
      errors: findingsOf(text).join("\n"),
      support: secrets.hide(secrets.addConfig(text)!),
    };
    assert.match(outputs.added, /^\+ /m, text);
    return Object.entries(outputs).filter(([, output]) => output.includes(MARKER))
      .map(([name]) => `${name}: ${text}`);
  });
  assert.deepEqual(leaked, []);
});

Deno.test("configDiff() marks a changed secret that is part of an ordinary field", () => {
  for (const patch of EMBEDDED_SECRETS) {
    const other = JSON.parse(JSON.stringify(patch).replaceAll(MARKER, `${MARKER}2`));
    const diff = configDiff(configOf(patch), configOf(other));
    assert.match(diff, /^\+.*\*{6}.* \(changed\)/m);
    assert.equal(configDiff(configOf(patch), configOf(patch)), "");
  }
});

Deno.test("configDiff() follows a secret that moves within a list", () => {
  const withArgs = (...extraKernelArgs: string[]) =>
    configOf({ machine: { install: { extraKernelArgs } } });
  const before = withArgs("a.token=1", "b.token=2");
  const diff = configDiff(before, withArgs("quiet", "a.token=1", "b.token=3"));
  assert.deepEqual(diff.match(/\w\.token\S+ \(changed\)/g), ["b.token=****** (changed)"]);
});

Deno.test("configDiff() keeps map keys apart that differ only in a secret", () => {
  const withKeys = (...keys: string[]) => {
    const mirrors = Object.fromEntries(keys.map((key) => [key, { endpoints: ["a"] }]));
    return configOf({ machine: { registries: { mirrors } } });
  };
  assert.match(configDiff(withKeys("u:a@h"), withKeys("u:a@h", "u:b@h")), /^\+.*\*{6}@h/m);
});

Deno.test("configDiff() shows settings that only resemble secrets", () => {
  const extraKernelArgs = ["video=DP-1:1920x1080@60", "crashkernel=1G-:64M@16M", "ip=::1:a::eth0"];
  const extraArgs = {
    "token-auth-file": "/a/tokens.csv",
    "service-account-max-token-expiration": "24h",
    "enable-bootstrap-token-auth": "true",
    "authorization-mode": "Node,RBAC",
    "feature-gates": "ServiceAccountTokenJTI=true,A=false",
    "etcd-servers": "https://a.example:2379,https://[fd00::1]:2379",
  };
  const diff = configDiff(
    configOf({}),
    configOf({
      machine: { install: { extraKernelArgs, image: "a:5000/b:v1@sha256:0a" } },
      cluster: { apiServer: { extraArgs }, extraManifests: ["https://a.example/b@v1/c.yaml"] },
    }),
  );
  assert.match(diff, /tokens\.csv/);
  assert.doesNotMatch(diff, /\*/);
});

Deno.test("a diff hides all of a URL that SOPS has encrypted", () => {
  const url = "https://bot:password@private.example/a.yaml";
  const diff = configDiff(configOf({}), configOf({ cluster: { extraManifests: [url] } }));
  assert.doesNotMatch(redactor([url])(diff), /private/);
});

Deno.test("a support bundle's logs lose each secret that a diff hides", () => {
  const secrets = new Secrets();
  secrets.addConfig("machine: {kubelet: {extraArgs: {credentials: correct-horse}}}\ncluster: {}");
  assert.equal(secrets.hide("cannot use correct-horse"), "cannot use ******");
});

Deno.test("talosctl hides secrets in its own errors and in a folder's output", async () => {
  await using home = await Home.make();
  const url = `https://bot:${MARKER}@mirror.example`;
  const gen = ["a", "https://10.0.0.5:6443"];
  const { stderr } = await home.run(["gen", "config", ...gen, "--registry-mirror", url]);
  assert.match(stderr, /https:\/\/\*{6}@mirror/);
  await home.run(["gen", "cluster", ...gen]);
  const folder = await openFolder(denoHost({}, { out() {}, err() {} }), "a");
  assert.equal(folder.redact(`add token=${MARKER}`), "add token=******");
});

Deno.test("no error about a secret field quotes its value", () => {
  const wrong = [`${MARKER}: [\n"`, [MARKER], btoa(MARKER)];
  const outputs = new Map<string, string>();
  for (const [keys] of secretValues(MARKED)) {
    // The second path is that of a map or list, which may get the value by mistake.
    for (const path of [keys, keys.slice(0, -1)].filter(({ length }) => length > 1)) {
      for (const value of wrong) {
        const text = applyPatch(MARKED, [{ op: "replace", path: `/${path.join("/")}`, value }]);
        outputs.set(`${path.join(".")}=${JSON.stringify(value)}`, findingsOf(text).join("\n"));
      }
    }
  }
  assert.deepEqual(
    [...outputs].filter(([, text]) => text.includes(MARKER) || text.includes(btoa(MARKER))),
    [],
  );
});

Deno.test("the controllers copy secrets only into sensitive resources, and log none", async () => {
  const over = new AbortController();
  const events = new EventRing();
  const logs = new LogStore();
  const store = new ConfigStore();
  const services = new ServiceManager({ events });
  const ids = ["etcd", "kubelet", "networkd", "timed"];
  const health = { initialDelayMs: 0, check: () => Promise.resolve() };
  services.load(...ids.map((id) => ({ id, run: inProcess(aborted), health })));
  const directory = await Deno.makeTempDir();
  const parts = { config: store, clock: systemClock };
  const runtime = nodeRuntime({ ...parts, logs, network: () => ReadableStream.from([]) });
  const controllers = resourceControllers({
    ...parts,
    events,
    services,
    network: runtime.network,
    hostNames: () => ({ hostname: "node-a", addresses: ["10.5.0.2"] }),
    isClockRight: () => true,
    kubernetes: {
      ...fakeKubernetesDeps(directory),
      decideKubeletVerification: () => Promise.resolve(false),
    },
  });
  for (const controller of controllers) runtime.controllers.register(controller);
  await runtime.start(over.signal);
  try {
    store.accept(withMarkers(PLAIN), logs.writer("machined"));
    services.start(...ids);
    const pod = await until(
      runtime.state,
      StaticPod,
      "kube-apiserver",
      AbortSignal.timeout(20_000),
    );
    assert.ok(JSON.stringify(pod ?? "").includes(MARKER));
    const outputs = new Map<string, string>();
    for (const kind of NODE_DEFINITIONS.filter(({ sensitive }) => !sensitive)) {
      outputs.set(kind.type, JSON.stringify(await runtime.state.list(kind)));
    }
    for (const [id] of logs.buffers) outputs.set(id, new TextDecoder().decode(logs.tail(id)));
    // The API hides the URL of the manifest.
    for (const [name, text] of outputs) outputs.set(name, text.replaceAll(`${MARKER}manifest`, ""));
    assert.deepEqual(leaks(outputs, markersIn(MARKED)), []);
  } finally {
    over.abort();
    await services.stop();
    await Deno.remove(directory, { recursive: true });
  }
});
