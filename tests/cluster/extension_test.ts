/** Tests that a container runs the service of an extension that is built into its image. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { stringify } from "yaml";
import { tempDir } from "$lib/files/mod.ts";
import { IMAGE_NAMES } from "../../mkimage/paths.ts";
import { fetchBusybox } from "../bench/_busybox.ts";
import { imageWith } from "../support/extended_image.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const NODE = "test-master-1";

containerTest("a container runs the service of a built-in extension", async () => {
  await using directory = await tempDir();
  const definition = join(directory.path, "greeter.yaml");
  const files = [
    { path: "/usr/bin/busybox", from: await fetchBusybox(directory.path) },
    { path: "/usr/share/greeting", content: "hello\n" },
  ];
  const command = ["/usr/bin/busybox", "tail", "-f", "/usr/share/greeting"];
  const services = [{ name: "greeter", command }];
  await Deno.writeTextFile(definition, stringify({ files, services }));
  const initramfs = join(await imageWith(definition, directory.path), IMAGE_NAMES.initramfs);
  const flags = ["--initrd-path", initramfs];
  await using cluster = await ContainerCluster.create({ kubernetes: false, flags });
  await eventually(async () => {
    assert.match(await cluster.talosctl(NODE, "logs", "ext-greeter"), /hello/);
    assert.match(await cluster.talosctl(NODE, "services"), /ext-greeter +Running +OK/);
  }, 60_000);
  assert.match(await cluster.talosctl(NODE, "get", "extensions"), / greeter /);
}, { size: "long", kubernetes: false });
