/** Our `talosctl` finds nodes by name, and waits for a reboot, a reset and a shutdown. */
// @size long
import assert from "node:assert/strict";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const MASTER = "10.0.2.15";
const WORKER = "10.0.2.16";

containerTest("a script for Talos 1.x names, reboots and resets a worker", async () => {
  await using cluster = await ContainerCluster.create({ name: "scripts", workers: 1 });
  const run = (node: string, line: string) => cluster.talosctl(node, ...line.split(" "));
  const resolve = (resolveMemberNames: boolean) => {
    const features = { hostDNS: { enabled: true, resolveMemberNames } };
    return run(MASTER, `patch mc -p ${JSON.stringify({ machine: { features } })}`);
  };
  const name = (await run(WORKER, "get nodename -o jsonpath={.spec.nodename}")).trim();
  await resolve(true);
  assert.match(await run(MASTER, "get mc v1alpha1 -o jsonpath={.spec}"), /^version: v1alpha1/m);
  const byName = ["-e", cluster.node(MASTER).address, "-n", name, "get", "machinetype"];
  await eventually(async () => assert.match(await cluster.user.print(byName), /join|worker/));
  // Otherwise a worker could take the name of a mirror or of a time server.
  assert.ok(!(await run(MASTER, "read /etc/hosts")).includes(name));
  await resolve(false);
  await eventually(() => assert.rejects(cluster.user.print(byName)));

  const bootId = () => run(WORKER, "read /proc/sys/kernel/random/boot_id");
  const first = await bootId();
  await run(WORKER, "reboot --wait --timeout 2m");
  assert.equal(await run(WORKER, "get machinestatus -o jsonpath={.spec.status.ready}"), "true\n");
  const second = await bootId();
  await run(WORKER, "reset --reboot --system-labels-to-wipe EPHEMERAL --timeout 2m");
  assert.equal(new Set([first, second, await bootId()]).size, 3);
  await run(WORKER, "shutdown --force --timeout 2m");
  await assert.rejects(bootId());
}, { size: "long" });
