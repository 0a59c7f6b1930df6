/** Tests what the containerd of the image makes of our settings, and of those of a user. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { parse as parseToml } from "smol-toml";
import { tempDir } from "$lib/files/mod.ts";
import { containerdSettings } from "../../cmd/machined/settings/containerd_settings.ts";
import { buildComponents } from "../../mkimage/components/build.ts";
import { chooseComponents } from "../../mkimage/components/catalog.ts";
import { Tree } from "../../mkimage/files.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { criContainerdConfig } from "../../mkimage/rootfs.ts";
import { noImage } from "./built.ts";

const reason = await noImage();
const test = (name: string, fn: () => Promise<void>) =>
  Deno.test({ name: reason ? `${name} (${reason})` : name, ignore: reason !== undefined, fn });

const V1_CRI = 'plugins."io.containerd.grpc.v1.cri"';
const MIRROR = `[${V1_CRI}.registry.mirrors."docker.io"]\nendpoint = ["https://mirror.test"]\n`;
const RUNTIME = `[${V1_CRI}.containerd.runtimes.small]\nruntime_type = "io.containerd.runc.v1"\n`;

/** Returns the settings that containerd has after it has read our file and that of a user. */
async function effectiveSettings(userFile?: string) {
  await using root = await tempDir();
  const tree = new Tree(root.path);
  await tree.write("/containerd.toml", criContainerdConfig(root.path));
  if (userFile) await tree.write("/var/cri/conf.d/user.toml", containerdSettings(userFile));
  const [containerd] = await buildComponents(chooseComponents(["containerd"]), CACHE, () => {});
  const args = ["--config", join(root.path, "containerd.toml"), "config", "dump"];
  const output = await new Deno.Command(containerd!.programs[0]!.path, { args }).output();
  const warnings = new TextDecoder().decode(output.stderr);
  assert.ok(output.success, warnings);
  // deno-lint-ignore no-explicit-any
  const { plugins }: any = parseToml(new TextDecoder().decode(output.stdout));
  return {
    warnings,
    registry: plugins["io.containerd.cri.v1.images"].registry,
    runtime: plugins["io.containerd.cri.v1.runtime"],
    metrics: plugins["io.containerd.server.v1.metrics"],
  };
}

test("containerd reads criContainerdConfig() without a warning", async () => {
  assert.equal((await effectiveSettings()).warnings, "");
});

test("containerd ignores registries in the tables of containerd 1, and keeps the rest", async () => {
  const metrics = '[metrics]\naddress = "127.0.0.1:11234"\n';
  for (
    const file of [
      MIRROR,
      MIRROR.replace(V1_CRI, "plugins.cri"),
      `[${V1_CRI}]\nregistry.mirrors."docker.io".endpoint = ["https://mirror.test"]\n`,
      `version = 3\n${MIRROR}`,
      `version = 2\n${RUNTIME}${MIRROR}`,
    ]
  ) {
    const settings = await effectiveSettings(file + metrics);
    assert.equal(settings.registry.mirrors, undefined, file);
    assert.notEqual(settings.registry.config_path, "", file);
    assert.equal(settings.metrics.address, "127.0.0.1:11234", file);
  }
});

test("containerd takes the mirrors of a file with version 2 instead of ours", async () => {
  const { registry } = await effectiveSettings(`version = 2\n${MIRROR}`);
  assert.deepEqual(registry.mirrors["docker.io"].endpoint, ["https://mirror.test"]);
  assert.equal(registry.config_path, "");
});

test("containerd takes settings and runtimes from the tables of containerd 1", async () => {
  const setting = `[${V1_CRI}]\nmax_container_log_line_size = 99\n`;
  for (const file of [setting, setting + MIRROR, setting + RUNTIME + MIRROR]) {
    assert.equal((await effectiveSettings(file)).runtime.max_container_log_line_size, 99, file);
  }
  const { runtimes } = (await effectiveSettings(RUNTIME)).runtime.containerd;
  assert.deepEqual(Object.keys(runtimes), ["runc", "small"]);
  assert.equal(runtimes.small.runtime_type, "io.containerd.runc.v2");
});
