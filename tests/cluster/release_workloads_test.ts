/** Tests that a virtual machine rolls back a release on which the pod of a DaemonSet fails. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { systemClock } from "$lib/clock/mod.ts";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { VERSION } from "$lib/version/mod.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { toolsImage } from "../addons/images.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import {
  installerOf,
  NEXT_TAG,
  nextImage,
  REGISTRY,
  REPOSITORY,
  serveInstallers,
} from "../support/installers.ts";
import { BOOT_MS, UPGRADE_MS } from "../support/node.ts";
import { Shop, webServer, workload } from "./_shop.ts";
import { set } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";
import { joinMachine, MACHINE } from "./joined_machine.ts";

/** Like a driver that was built for one release, it serves only on that one. */
const DRIVER = workload("driver", {
  kind: "DaemonSet",
  script: `grep -qF ${VERSION} /host-release || exec sleep 86400; ${webServer("8080")}`,
  pod: {
    nodeSelector: { "kubernetes.io/hostname": MACHINE.name },
    volumes: [{ name: "release", hostPath: { path: "/etc/os-release" } }],
  },
  container: {
    volumeMounts: [{ name: "release", mountPath: "/host-release", readOnly: true }],
    readinessProbe: { tcpSocket: { port: 8080 }, timeoutSeconds: 5 },
  },
});

containerTest("a release is rolled back when the pod of a DaemonSet stays unready", async () => {
  const installers: Record<string, BuiltImage> = {};
  await using registry = serveInstallers(installers);
  await using work = await tempDir();
  await using cluster = await ContainerCluster.create({
    // Otherwise the endpoint of a single node is a loopback address.
    vip: true,
    built: [await toolsImage(work.path)],
    patch: [set(`/machine/registries/mirrors/${REGISTRY}`, { endpoints: [registry.endpoint] })],
  });
  const shop = new Shop(cluster);
  await shop.open();
  await using vm = await joinMachine(cluster, work.path, [
    set("/machine/network/nameservers", ["10.0.2.3"]),
    set("/machine/install/extraKernelArgs", [...EMULATED_ARGUMENTS, "talos.upgrade.trial=300"]),
  ]);
  await shop.apply([DRIVER]);
  await shop.untilReady([DRIVER], UPGRADE_MS);
  // A trial requires only the pods that have been ready for two minutes.
  const steady = systemClock.sleep(120_000);
  installers[NEXT_TAG] = await installerOf(await nextImage(), join(work.path, NEXT_TAG));
  await steady;

  const talosctl = (...args: string[]) => cluster.user.print(["--nodes", MACHINE.ip, ...args]);
  await talosctl("upgrade", "--wait=false", "--preserve", "--image", `${REPOSITORY}:${NEXT_TAG}`);
  const [line] = await vm.until(/not healthy yet: pod shop\/driver|now permanent/, UPGRADE_MS);
  assert.notEqual(line, "now permanent");
  const readStatus = async () => JSON.parse(await talosctl("get", "upgradestatus", "-o", "json"));
  await vm.until(/machined is starting/, UPGRADE_MS, (await vm.console()).length);
  await eventually(async () => assert.equal((await readStatus()).spec.state, "rolledBack"));
  const { version, message } = (await readStatus()).spec;
  assert.equal(version, VERSION);
  assert.match(message, /pod shop\/driver-\S+ is no longer ready.*--skip-workload-check/);
  await shop.untilReady([DRIVER], BOOT_MS);
}, { size: "long", unless: await diskSkipReason() });
