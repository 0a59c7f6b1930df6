/** Tests that `sync` upgrades the release of a virtual machine. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { parse } from "yaml";
import { encodeSecrets, KUBERNETES_VERSION, parseConfig, secretsOf } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { renamedInstaller } from "../support/altered_releases.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { diskSkipReason } from "../support/disk_image.ts";
import { startDiskNode } from "../support/disk_node.ts";
import { NEXT_TAG, REPOSITORY } from "../support/installers.ts";
import { freeAddress } from "../support/node.ts";
import { say } from "../support/served_images.ts";

bootTest("sync upgrades the release, and then the configuration", async () => {
  await using directory = await tempDir();
  const options = { sizeBytes: 3 * 2 ** 30, kernelArguments: [], usualFirmware: "bios" } as const;
  await using started = await startDiskNode(directory.path, options);
  const { node, user, images } = started;
  images[NEXT_TAG] = await renamedInstaller(NEXT_TAG, join(directory.path, NEXT_TAG));
  const { machine, cluster } = parse(node.identity.config);
  machine.install.image = `${REPOSITORY}:${NEXT_TAG}`;
  const patch = Object.entries({ machine, cluster })
    .map(([key, value]) => ({ op: "replace", path: `/${key}`, value }));
  await Deno.mkdir(join(user.home, "all"));
  await user.file("all/node.yaml", JSON.stringify(patch));
  const secrets = secretsOf(parseConfig(node.identity.config).config!);
  await user.file("secrets.yaml", encodeSecrets(secrets));
  // The missing control plane prevents a bootstrap, for which the machine has no images.
  const nodes = Object.entries({ vm: node.address, missing: freeAddress() })
    .map(([host, ip]) => ({ host, ip, role: "control-plane" }));
  const file = { clusterName: "test", clusterEndpoint: cluster.controlPlane.endpoint, nodes };
  await user.file("topf.yaml", JSON.stringify({ ...file, kubernetesVersion: KUBERNETES_VERSION }));

  const { code, stdout, stderr } = await user.run(["sync", "--yes", "--nodes-filter", "vm"]);
  say(stdout + stderr);
  assert.equal(code, 0, stderr);
  assert.match(stdout, /^1\. vm: upgrade from .*\n +the node reboots\n2\. vm: change the conf/);
  const { spec } = JSON.parse(await user.print(["get", "upgradestatus", "--output", "json"]));
  assert.deepEqual([spec.version, spec.slot, spec.state], [NEXT_TAG, "B", "permanent"]);
  const plan = await user.run(["plan", "--nodes-filter", "vm", "--output", "json"]);
  assert.deepEqual(JSON.parse(plan.stdout).steps, []);
}, { unless: await diskSkipReason(), size: "long" });
