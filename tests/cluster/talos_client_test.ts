/**
 * Tests Talos 1.12's `talosctl` against running nodes. It runs inside the cluster's network.
 */
// @size ci, long
import assert from "node:assert/strict";
import { join } from "node:path";
import { IMAGES } from "$lib/config/mod.ts";
import { installClient, PROGRAM } from "../api/talos_client.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const UNSUPPORTED = "---\napiVersion: v1alpha1\nkind: SideroLinkConfig\n";
const ENDPOINT = "10.0.2.15";
const WORKER = "10.0.2.16";
const UNUSED = "10.0.2.99";
const LIMIT_MS = 120_000;
/** The key of a cluster created before Talos 1.3, to which `PATCH` can add one for secretbox. */
const AESCBC = [
  { op: "add", path: "/cluster/aescbcEncryptionSecret", value: btoa("a".repeat(32)) },
  { op: "add", path: "/cluster/secretboxEncryptionSecret", value: "" },
] as const;
const PATCH = `cluster: {secretboxEncryptionSecret: "${btoa("k".repeat(32))}"}
---
{apiVersion: v1alpha1, kind: LinkConfig, name: lo, addresses: [{address: 192.0.2.7/32}]}
---
{apiVersion: v1alpha1, kind: StaticHostConfig, name: 192.0.2.8, hostnames: [nas]}
`;

containerTest("talosctl 1.12 changes only the node that it names, and only as asked", async () => {
  await using cluster = await ContainerCluster.create({
    name: "client",
    workers: 1,
    kubernetes: false,
  });
  const { home } = cluster.user;
  const client = async (command: string) => {
    const args = [PROGRAM, "--endpoints", ENDPOINT, ...command.split(" ")];
    const env = { HOME: home, TALOSCONFIG: join(home, "talosconfig") };
    const { stdout, stderr } = await cluster.inNetwork(args, env);
    return stdout + stderr;
  };
  const apply = async (text: string, flags: string) =>
    await client(`apply-config -n ${WORKER} -f ${await cluster.user.file("next", text)} ${flags}`);
  const pathOf = (node: string) => join(cluster.path(node, "state"), "config.yaml");
  const saved = (node: string) => Deno.readTextFile(pathOf(node));
  await eventually(
    async () => assert.match(await client(`services -n ${WORKER}`), /apid/),
    LIMIT_MS,
  );
  const ofEndpoint = await saved(ENDPOINT);
  const first = await saved(WORKER);
  const next = `${first}# changed\n`;

  await client(`reset -n ${UNUSED} --graceful=false --timeout 5s`);
  const onlyUserDisks = "--graceful=false --wipe-mode user-disks --user-disks-to-wipe /dev/sdb";
  assert.match(await client(`reset -n ${WORKER} ${onlyUserDisks}`), /does not support field 4/);
  assert.match(await apply(next, "--dry-run --mode reboot"), /Dry run/);
  assert.match(await apply(next + UNSUPPORTED, "--mode auto"), /is not supported/);
  assert.equal(await saved(WORKER), first);
  assert.match(await apply(next, "--mode auto"), /applied without a reboot/);
  assert.equal(await saved(WORKER), next);

  // An earlier release would have saved this document.
  await Deno.writeTextFile(pathOf(WORKER), next + UNSUPPORTED);
  await client(`reboot -n ${WORKER} --wait=false`);
  await eventually(async () => {
    const problems = await cluster.talosctl(WORKER, "get", "invalidsettings");
    assert.match(problems, /"SideroLinkConfig" is not supported/);
  }, LIMIT_MS);

  await client(`reset -n ${WORKER} --graceful=false --timeout 5s`);
  await eventually(() => assert.rejects(saved(WORKER), Deno.errors.NotFound), LIMIT_MS);
  assert.equal(await saved(ENDPOINT), ofEndpoint);
  assert.match(await client(`services -n ${ENDPOINT}`), /apid +Running/);
}, { kubernetes: false, unless: await installClient() });

containerTest("talosctl 1.12 reads a cluster, and waits for a reboot and a reset", async () => {
  await using cluster = await ContainerCluster.create({
    name: "reader",
    workers: 1,
    patch: AESCBC,
  });
  const { home } = cluster.user;
  const client = async (command: string, expected: RegExp) => {
    const args = ["timeout", "300", PROGRAM, "--endpoints", ENDPOINT, ...command.split(" ")];
    const env = { HOME: home, TALOSCONFIG: join(home, "talosconfig") };
    const { code, stdout, stderr } = await cluster.inNetwork(args, env);
    assert.equal(code, 0, `${command}: ${stdout}${stderr}`);
    assert.match(stdout + stderr, expected, command);
  };
  for (
    const [command, expected] of [
      ["get members", /controlplane .*10\.0\.2\.15.*worker .*10\.0\.2\.16/s],
      ["get machinestatus", /running +true/],
      ["get kubeletspec", /kubelet:v1/],
      ["get links", /eth0/],
      ["etcd members", /https:\/\/10\.0\.2\.15:2380/],
      ["etcd status", /3\.6\.0/],
      ["etcd defrag", /^$/],
      ["image list", /kube-apiserver.* sha256:\w+ +\d+ MB/],
      [`image pull --namespace system ${IMAGES.pause}`, /^$/],
      [`image pull ${IMAGES.pause}`, /^$/],
      ["netstat --listening --programs", /:2379 .*etcd/],
      ["netstat --listening --pods", /:6443 /],
      ["health --server=false", /schedulable: OK/],
      ['patch mc --patch {"debug":true}', /patched/],
    ] as const
  ) await client(`${command} -n ${ENDPOINT}`, expected);
  const patch = await cluster.user.file("patch.yaml", PATCH);
  await client(`patch mc --patch @${patch} -n ${ENDPOINT}`, /without a reboot/);
  await eventually(() => client(`get addresses -n ${ENDPOINT}`, /lo\/192\.0\.2\.7\/32/));
  await eventually(() => client(`read /etc/hosts -n ${ENDPOINT}`, /192\.0\.2\.8\s+nas/));
  await client(`reboot -n ${ENDPOINT}`, /post check passed/);
  await cluster.kubectl.print(["create", "secret", "generic", "after-the-patch"]);
  await client(`reboot -n ${WORKER}`, /post check passed/);
  await client(`reset -n ${WORKER} --graceful=false`, /events check condition met/);
}, { size: "long", unless: await installClient() });
