/** Tests that a worker gets its certificates from a control plane whose trustd has exited. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { TRUSTD_IDLE_MS } from "../../cmd/machined/process/trustd.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const CONTROL_PLANE = "10.0.2.15";
const WORKER = "10.0.2.16";
/** Nodes renew their certificates halfway through this time. */
const LIFETIME_MS = 4 * TRUSTD_IDLE_MS;
/**
 * trustd also starts when its own certificate is renewed. The worker joins just before that, so
 * that trustd has exited again before the worker's renewal.
 */
const JOIN_MS = LIFETIME_MS / 2 - 20_000;

containerTest("a worker joins and renews its certificate after trustd has exited", async () => {
  await using cluster = await ContainerCluster.create({ workers: 1, kubernetes: false });
  const isRunning = async () => /trustd/.test(await cluster.talosctl(CONTROL_PLANE, "processes"));
  const readFingerprint = async () => {
    const connect = `openssl s_client -connect ${WORKER}:50000 2>/dev/null`;
    const script = `${connect} | openssl x509 -noout -fingerprint`;
    const { code, stdout } = await cluster.inNetwork(["sh", "-c", script]);
    assert.equal(code, 0);
    return stdout;
  };

  await cluster.kill(WORKER);
  await cluster.erase(WORKER);
  const path = join(cluster.containers.directory, cluster.node(CONTROL_PLANE).name, "config.json");
  const spec = JSON.parse(await Deno.readTextFile(path));
  spec.process.args.push(`talos.api.certlife=${LIFETIME_MS / 1_000}`);
  await Deno.writeTextFile(path, JSON.stringify(spec));
  await cluster.talosctl(CONTROL_PLANE, "reboot", "--wait=false");
  await eventually(async () => assert.equal(await cluster.boots(CONTROL_PLANE), 2));
  await eventually(async () => assert.ok(await isRunning()));
  await systemClock.sleep(JOIN_MS);
  assert.ok(!await isRunning());

  await cluster.start(WORKER);
  await cluster.configure(WORKER);
  await eventually(() => cluster.talosctl(WORKER, "version"));
  const first = await readFingerprint();
  assert.ok(await isRunning());

  await systemClock.sleep(LIFETIME_MS / 2 - 20_000);
  assert.ok(!await isRunning());
  assert.equal(await readFingerprint(), first);
  await eventually(async () => assert.notEqual(await readFingerprint(), first), LIFETIME_MS / 4);
  await cluster.talosctl(WORKER, "version");
}, { size: "long", kubernetes: false });
