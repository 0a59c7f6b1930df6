/** Searches outputs for the secrets of a configuration. tests/cluster does it for a real node. */
import assert from "node:assert/strict";
import { aborted, systemClock } from "$lib/clock/mod.ts";
import { applyPatch, configDiff, parseConfig, validateConfig } from "$lib/config/mod.ts";
import { until } from "$lib/cosi/mod.ts";
import { NODE_DEFINITIONS, StaticPod } from "$lib/resources/mod.ts";
import { EventRing, inProcess, LogStore, ServiceManager } from "$lib/service/mod.ts";
import { ConfigStore } from "../../cmd/machined/config/store.ts";
import { resourceControllers } from "../../cmd/machined/controllers.ts";
import { nodeRuntime } from "../../cmd/machined/runtime.ts";
import type { SchemaNode } from "../../lib/config/schema/builder.ts";
import { document } from "../../lib/config/schema/document.ts";
import { fakeKubernetesDeps, testConfig } from "../../cmd/machined/testing.ts";
import { Secrets } from "../../cmd/talosctl/support/secrets.ts";
import {
  MARKER,
  markersIn,
  secretValues,
  withMarkers,
  withRefusedMarkers,
} from "../support/secret_markers.ts";
import { leaks } from "../support/support_archive.ts";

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
  // Administrators must see which manifests a change adds.
  const marked = parseConfig(
    applyPatch(MARKED, [{ op: "remove", path: "/cluster/extraManifests" }]),
  );
  const outputs = new Map([
    ["added", configDiff(config, marked.config!)],
    ["removed", configDiff(marked.config!, config)],
    ["warnings", findingsOf(MARKED).join("\n")],
    ["support", secrets.hide(secrets.addConfig(MARKED)!)],
  ]);
  assert.deepEqual(leaks(outputs, markersIn(MARKED)), []);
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
