/**
 * Tests etcd 3.7 next to 3.6: a cluster runs 3.7, and a node that is configured for 3.6 refuses to
 * join it or to restore its snapshot. Each test continues with the previous one's cluster.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { applyPatch, IMAGES, NEWER_ETCD_IMAGE } from "$lib/config/mod.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const FIRST = "10.0.2.15";
const SECOND = "10.0.2.16";
const LONG = { size: "long" } as const;
/** The line that every refusal has to name. */
const LINE = new RegExp(`image: ${NEWER_ETCD_IMAGE}`);

let cluster: ContainerCluster;
let snapshot: string;

Deno.test.afterAll(async () => await cluster?.[Symbol.asyncDispose]());

function imagePatch(value: string) {
  return [{ op: "add", path: "/cluster/etcd/image", value }] as const;
}

/** Replaces the second node with a blank one, and configures it with this etcd image. */
async function reinstall(image: string): Promise<void> {
  await cluster.kill(SECOND);
  await cluster.erase(SECOND);
  await cluster.start(SECOND);
  const original = await Deno.readTextFile(cluster.configFile(SECOND));
  const file = await cluster.user.file("second.yaml", applyPatch(original, imagePatch(image)));
  const { address } = cluster.node(SECOND);
  await eventually(() =>
    cluster.user.print(["apply-config", "--insecure", "-n", address, "-f", file])
  );
}

containerTest("a cluster runs etcd 3.7, and refuses a downgrade", async () => {
  cluster = await ContainerCluster.create({
    name: "etcd",
    masters: 2,
    images: [NEWER_ETCD_IMAGE],
    patch: imagePatch(NEWER_ETCD_IMAGE),
  });
  await eventually(() => cluster.kubectl.print(["create", "namespace", "kept"]));
  snapshot = join(cluster.user.home, "etcd.db");
  await cluster.talosctl(FIRST, "etcd", "snapshot", snapshot);
  assert.match(await cluster.user.print(["etcd", "check-snapshot", snapshot]), LINE);
  const patch = JSON.stringify(imagePatch(IMAGES.etcd));
  await assert.rejects(
    cluster.talosctl(FIRST, "patch", "mc", "--skip-trial", "--patch", patch),
    /Cannot downgrade etcd/,
  );
}, LONG);

containerTest("a node with etcd 3.6 doesn't add itself to the cluster", async () => {
  await cluster.talosctl(SECOND, "etcd", "leave");
  await reinstall(IMAGES.etcd);
  await eventually(async () => {
    const problems = await cluster.talosctl(SECOND, "get", "problems", "-o", "json");
    assert.match(problems, /etcd\.versionTooOld/);
    assert.match(problems, LINE);
  });
  assert.ok(!(await cluster.talosctl(FIRST, "etcd", "members")).includes(`${SECOND}:2380`));
}, LONG);

containerTest("a node with etcd 3.6 refuses the snapshot and keeps its data", async () => {
  await cluster.kill(FIRST);
  const talosctl = (...args: string[]) => cluster.talosctl(SECOND, ...args);
  await eventually(() => assert.rejects(talosctl("bootstrap", "--recover-from", snapshot), LINE));
  await talosctl("bootstrap", "--force");
  await eventually(() => cluster.kubectl.print(["create", "namespace", "untouched"]));
  const flags = ["--force", "--yes", "--skip-unreachable"];
  await assert.rejects(talosctl("backup", "restore", snapshot, ...flags), LINE);
  await cluster.kubectl.print(["get", "namespace", "untouched"]);
}, LONG);

containerTest("a node with etcd 3.7 restores the snapshot", async () => {
  await reinstall(NEWER_ETCD_IMAGE);
  await eventually(() => cluster.talosctl(SECOND, "bootstrap", "--recover-from", snapshot));
  await eventually(() => cluster.kubectl.print(["get", "namespace", "kept"]));
}, LONG);
