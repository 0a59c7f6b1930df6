/** Reads our saved etcd keys. They're served from memory, so that these tests need no etcd. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { CLEANUP_KEY, EtcdClient, readHistory, readKey } from "$lib/etcd/mod.ts";
import { fieldAt, type KubeClient, type KubeObject } from "$lib/kube/mod.ts";
import { LOCK_KEY } from "$lib/rollout/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { UPGRADE_MUTEX } from "../../cmd/machined/etcd/quorum.ts";
import { electionOf } from "../../cmd/machined/etcd/shared_addresses.ts";
import { identifyMembers } from "../../cmd/machined/etcd/talos_members.ts";
import { decideKubeletVerification } from "../../cmd/machined/kubernetes/control_plane/controllers.ts";
import {
  type AppliedRecord,
  recordsInEtcd,
} from "../../cmd/machined/kubernetes/manifests/applied_records.ts";
import { APPLY_MUTEX, digestKeyOf } from "../../cmd/machined/kubernetes/manifests/apply.ts";
import { recordName } from "../../cmd/machined/kubernetes/manifests/apply_objects.ts";
import {
  type AddonCluster,
  advanceTakeover,
  restoreTakeover,
  takeoverStatus,
} from "../../cmd/machined/kubernetes/manifests/takeover.ts";
import { rootKubernetes } from "../../cmd/machined/kubernetes/secrets/root_secrets.ts";
import { readConfig } from "../../cmd/machined/config/store.ts";
import { sampleText, SIGNAL } from "./samples.ts";

const SAVED: { clusterId: string; keys: Record<string, string> } = JSON.parse(
  await sampleText("etcd.json"),
);
const NAMES = Object.keys(SAVED.keys);
const MEMBER_ID = NAMES.find((name) => name.includes("provenMembers"))
  ?.split("/")[1];

/** A read-only etcd with the saved keys. It grants every mutex. */
class SavedEtcd extends EtcdClient {
  constructor() {
    super({ endpoints: [] });
  }

  override async call<T>(method: string, request: unknown): Promise<T> {
    const header = { cluster_id: SAVED.clusterId, member_id: "1", revision: "1" };
    if (method === "kv/put") throw new Error("a saved key was not found, and is written again");
    if (method === "cluster/member/list") return { members: [{ ID: MEMBER_ID, name: "cp1" }] } as T;
    if (method !== "kv/range") return { header, ID: "1" } as T;
    const { key, range_end: end } = request as { key: string; range_end?: string };
    const found = NAMES.filter((name) => end ? name.startsWith(atob(key)) : name === atob(key));
    const kvs = found.map((name) => ({ key: base64(name), value: base64(SAVED.keys[name] ?? "") }));
    return { header, kvs } as T;
  }
}

const etcd = new SavedEtcd();

async function* sourceFiles(directory: string): AsyncGenerator<string> {
  for await (const { name, isDirectory } of Deno.readDir(directory)) {
    if (isDirectory) yield* sourceFiles(join(directory, name));
    else if (/(?<!_test)\.ts$/.test(name)) yield join(directory, name);
  }
}

Deno.test("every etcd key in the source code has a sample", async () => {
  const prefixes: string[] = [];
  for (const folder of ["cmd", "lib"]) {
    const root = fileURLToPath(new URL(`../../${folder}`, import.meta.url));
    for await (const path of sourceFiles(root)) {
      prefixes.push(...(await Deno.readTextFile(path)).match(/(?<=["`])talos:v\d[\w:/]+/g) ?? []);
    }
  }
  const lacksSample = (prefix: string) => !NAMES.some((name) => name.startsWith(prefix));
  assert.deepEqual(prefixes.filter(lacksSample), [], "see tests/stored/README.md");
  const isUnused = (name: string) => !prefixes.some((prefix) => name.startsWith(prefix));
  assert.deepEqual(NAMES.filter(isUnused), []);
});

Deno.test("readHistory() reads a saved restore, whose cleanup is still due", async () => {
  const history = { id: SAVED.clusterId, restoreRevision: 1000, replaced: ["11"] };
  assert.deepEqual(await readHistory(etcd), { ...history, isRecorded: true });
  assert.equal((await readKey(etcd, CLEANUP_KEY)).value, "");
});

// Otherwise, nodes with different releases would hold the same lock at once.
Deno.test("the locks have the names under which they were saved", async () => {
  assert.equal((await readKey(etcd, LOCK_KEY)).value, "talosctl sync");
  const mutexes = NAMES.map((name) => name.replace(/\/[0-9a-f]+$/, ""));
  for (const name of [UPGRADE_MUTEX, APPLY_MUTEX, electionOf("192.0.2.10")]) {
    assert.ok(mutexes.includes(name), name);
  }
});

Deno.test("identifyMembers() trusts the saved proof of a member that is down", async () => {
  const members = await identifyMembers(etcd, async () => "unknown", SIGNAL);
  assert.deepEqual(members, [{ id: MEMBER_ID, name: "cp1", system: "ours" }]);
});

Deno.test("decideKubeletVerification() reads the saved decision", async () => {
  assert.equal(await decideKubeletVerification(etcd, {}), true);
});

Deno.test("recordsInEtcd() reads a saved record with the same digests", async () => {
  const { config } = readConfig({ source: await sampleText("rendered/cp1.yaml"), mode: "metal" });
  assert.ok(config);
  const { read, digest } = recordsInEtcd(etcd, digestKeyOf(rootKubernetes(config)), SIGNAL);
  const manifest = {
    apiVersion: "v1",
    kind: "ConfigMap",
    metadata: { name: "settings", namespace: "default" },
    data: { color: "blue" },
  };
  const expected: AppliedRecord = {
    uid: "uid-1",
    time: "2026-01-02T03:04:05Z",
    manifest: digest(manifest),
    fields: { ".data.color": [digest("blue")] },
    previousFields: { ".data.color": [digest("red")] },
  };
  assert.deepEqual(await read(recordName(manifest)), expected);
});

function clusterWith(kube: object): AddonCluster {
  return {
    kube: { typeOf: async () => ({}), ...kube } as unknown as KubeClient,
    etcd,
    digestKey: "",
    identify: async () => "unknown",
    systemObjects: [],
    userObjects: [],
  };
}

Deno.test("restoreTakeover() puts back the object of a saved, interrupted takeover", async () => {
  const created: KubeObject[] = [];
  const cluster = clusterWith({
    find: async () => undefined,
    create: async (_type: unknown, _scope: unknown, object: KubeObject) => created.push(object),
    async patch() {},
  });
  const { names, interrupted } = await takeoverStatus(cluster, SIGNAL);
  assert.deepEqual([names, interrupted], [["kube-proxy"], true]);
  await restoreTakeover(cluster, SIGNAL);
  const image = '.spec.template.spec.containers[name="kube-proxy"].image';
  assert.deepEqual(created.map((object) => fieldAt(object, image)), ["theirs"]);
});

Deno.test("advanceTakeover() ignores the nodes that were saved as broken", async () => {
  const owner = { apiVersion: "apps/v1", kind: "DaemonSet", name: "kube-proxy", controller: true };
  const pods = ["cp1", "w1"].map((nodeName) => ({
    metadata: { name: nodeName, namespace: "kube-system", ownerReferences: [owner] },
    spec: { nodeName },
  }));
  const metadata = { name: "kube-proxy", namespace: "kube-system", generation: 2 };
  const cluster = clusterWith({
    find: async () => ({ ...owner, metadata, spec: { selector: { matchLabels: {} } } }),
    list: async ({ plural }: { plural: string }) => ({
      metadata: {},
      items: plural === "pods" ? pods : [],
    }),
  });
  assert.match((await advanceTakeover(cluster, SIGNAL))?.waiting ?? "", / 0 of 1 pods/);
});
