/** Tests troubleshooting data: logs from previous boots, the support bundle and metrics. */
// @size ci, long
import assert from "node:assert/strict";
import { join } from "node:path";
import { leaks, readArchive, secretsIn } from "../support/support_archive.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const MASTER = "10.0.2.15";
const WORKER = "10.0.2.16";
const LIMIT_MS = 120_000;
const NEEDS = { kubernetes: false };

let cluster: ContainerCluster;

Deno.test.afterAll(() => cluster?.[Symbol.asyncDispose]());

containerTest("logs --boot -1 shows the last lines before a power failure", async () => {
  cluster = await ContainerCluster.create({ name: "evidence", workers: 1, kubernetes: false });
  await assert.rejects(
    cluster.talosctl(MASTER, "logs", "apid", "--boot", "-1"),
    /no logs were saved/,
  );
  const saved = join(cluster.path(MASTER, "state"), "logs/1/machined.log");
  await eventually(async () => assert.match(await Deno.readTextFile(saved), /boot sequence: done/));
  const before = await cluster.talosctl(MASTER, "logs", "machined", "--tail", "1000");
  await cluster.kill(MASTER);
  await cluster.start(MASTER);
  await eventually(() => cluster.talosctl(MASTER, "version"), LIMIT_MS);
  const after = await cluster.talosctl(MASTER, "logs", "machined", "--boot", "-1");
  assert.ok(after.startsWith(before.slice(0, before.indexOf("boot sequence: done"))), after);
  assert.match(await cluster.talosctl(MASTER, "logs", "networkd", "--boot", "-1"), /ready/);
}, { ...NEEDS, startsMachine: true, size: "every" });

containerTest("machine.metrics opens and closes the port without a reboot", async () => {
  const patch = (change: object) => {
    const text = JSON.stringify([{ ...change, path: "/machine/metrics" }]);
    return cluster.talosctl(MASTER, "patch", "machineconfig", "--immediate", "--patch", text);
  };
  const scrape = async () => {
    const code = `console.log(await (await fetch("http://${MASTER}:9101/metrics")).text())`;
    return (await cluster.inNetwork([Deno.execPath(), "eval", code], { NO_PROXY: "*" })).stdout;
  };
  assert.equal(await scrape(), "");
  await patch({ op: "add", value: { port: 9101 } });
  await eventually(async () => {
    const text = await scrape();
    assert.match(text, /^talos_service_up\{service="metricsd"\} 1$/m);
    assert.match(text, /^talos_certificate_expiry_time_seconds\{certificate="apid",kind="leaf"\}/m);
  }, LIMIT_MS);
  const [, pid] = /(\d+) .* metricsd$/m.exec(
    (await cluster.talosctl(MASTER, "processes")).replaceAll(/^\S+ +/gm, ""),
  ) ?? [];
  const status = await cluster.talosctl(MASTER, "read", `/proc/${pid}/status`);
  assert.match(status, /^Uid:\s+55\b[^]*^CapEff:\s+0+$/m);
  await patch({ op: "remove" });
  await eventually(async () => assert.equal(await scrape(), ""), LIMIT_MS);
  assert.equal(await cluster.boots(MASTER), 2);
}, NEEDS);

containerTest("the support archive has all nodes that respond, and no secret", async () => {
  await eventually(() => cluster.talosctl(WORKER, "version"), LIMIT_MS);
  const path = join(cluster.user.home, "support.tar.gz");
  const nodes = ["-e", cluster.node(MASTER).address, "-n", `${MASTER},${WORKER},10.0.2.99`];
  assert.match(await cluster.user.print([...nodes, "support", "-O", path]), /2 of 3 nodes/);
  const files = await readArchive(path);
  const secrets = [
    ...secretsIn(await Deno.readTextFile(cluster.configFile(MASTER))),
    ...secretsIn(await Deno.readTextFile(join(cluster.user.home, "talosconfig"))),
    ...secretsIn(await Deno.readTextFile(`${cluster.path(WORKER, "state")}/api-certificate.json`)),
  ];
  assert.ok(secrets.length >= 10);
  assert.deepEqual(leaks(files, secrets), []);
  const expected = [
    `${MASTER}/why.txt`,
    `${MASTER}/logs/boot-1/machined.log`,
    `${MASTER}/resources/services.v1alpha1.talos.dev.yaml`,
    `${MASTER}/services/etcd.txt`,
    `${WORKER}/config/v1alpha1.yaml`,
    `${WORKER}/logs/networkd.log`,
  ];
  assert.deepEqual(expected.filter((name) => !files.has(name)), [], files.get("summary.txt"));
}, NEEDS);

containerTest("support finds a node without --nodes", async () => {
  const path = join(cluster.user.home, "cluster.tar.gz");
  await cluster.user.print(["support", "-O", path]);
  // Without Kubernetes, a node is known by the address of its endpoint.
  assert.match([...(await readArchive(path)).keys()].join("\n"), /^[\d.]+\/config\/v1alpha1/m);
}, { ...NEEDS, size: "long" });

containerTest("a reset erases the logs of earlier boots", async () => {
  await cluster.talosctl(WORKER, "reset", "--wait=false", "--graceful=false");
  await eventually(async () => assert.ok(!await cluster.isOn(WORKER)), LIMIT_MS);
  assert.deepEqual(await Array.fromAsync(Deno.readDir(cluster.path(WORKER, "state"))), []);
}, NEEDS);
