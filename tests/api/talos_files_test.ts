/** The files that the `talosctl` of Talos 1.12 generates. It makes no connections for this. */
import assert from "node:assert/strict";
import { parse } from "yaml";
import { output, rootTest } from "$ffi/testing.ts";
import {
  currentConfig,
  decodeSecrets,
  encodeSecrets,
  formatPath,
  parseConfig,
  secretsOf,
  validateConfig,
} from "$lib/config/mod.ts";
import { talosSettings } from "$lib/config/support.ts";
import { tempDir } from "$lib/files/mod.ts";
import { secretKeyFault } from "../../cmd/machined/preflight/membership.ts";
import { secretsFault } from "../../cmd/machined/config/refusals.ts";
import { rootKubernetes } from "../../cmd/machined/kubernetes/secrets/root_secrets.ts";
import { encryptionConfig } from "../../cmd/machined/kubernetes/secrets/secret_files.ts";
import { Home } from "../spec/spec.ts";
import { installClient, PROGRAM } from "./talos_client.ts";

rootTest("talosctl 1.12: a node accepts the files of gen config, and keeps their key", async () => {
  await using folder = await tempDir();
  const args = ["gen", "config", "test", "https://10.0.0.1:6443", "--output", folder.path];
  await output("unshare", ["--net", PROGRAM, ...args]);
  const read = async (name: string) => {
    const parsed = parseConfig(await Deno.readFile(`${folder.path}/${name}.yaml`));
    const { errors, warnings } = validateConfig(parsed, { mode: "metal" });
    assert.deepEqual(errors, []);
    const always = ["machine.features.hostDNS", "machine.install.image", "machine.kubelet.image"];
    assert.deepEqual(warnings.map(({ path }) => formatPath(path)).sort(), always);
    const { config } = currentConfig(parsed.config!);
    assert.equal(secretsFault(undefined, config), undefined);
    return config;
  };
  await read("worker");
  const config = await read("controlplane");
  const { cluster } = config;
  const secret = cluster.secretboxEncryptionSecret;
  assert.deepEqual(parse(encryptionConfig(rootKubernetes(config))).resources[0].providers, [
    { secretbox: { keys: [{ name: "key2", secret }] } },
    { identity: {} },
  ]);
  assert.equal(decodeSecrets(encodeSecrets(secretsOf(config))).secretboxEncryptionSecret, secret);
  assert.equal(secretKeyFault(cluster, cluster), undefined);
  for (const name of ["secretboxEncryptionSecret", "aescbcEncryptionSecret"]) {
    assert.match(secretKeyFault(cluster, { ...cluster, [name]: "other" }) ?? "", new RegExp(name));
  }
}, await installClient());

rootTest(
  "talosctl 1.12: a folder with its secrets.yaml has the keys of its gen config",
  async () => {
    await using home = await Home.make();
    const talos = (line: string) => output("unshare", ["--net", PROGRAM, ...line.split(" ")]);
    const cluster = "test https://10.0.0.1:6443 --with-secrets secrets.yaml";
    await talos("gen secrets -o secrets.yaml");
    await talos(`gen config ${cluster}`);
    for (
      const line of [`gen cluster ${cluster} --control-planes cp=10.0.0.1`, "render --folder test"]
    ) {
      const { code, stderr } = await home.run(line.split(" "));
      assert.equal(code, 0, stderr);
    }
    const read = async (path: string) => parseConfig(await Deno.readFile(path)).config!;
    const theirs = await read("controlplane.yaml");
    const ours = await read("test/output/cp.yaml");
    assert.deepEqual(secretsOf(ours), secretsOf(theirs));
    assert.equal(encryptionConfig(rootKubernetes(ours)), encryptionConfig(rootKubernetes(theirs)));
  },
  await installClient(),
);

rootTest("talosctl 1.12: the page of settings knows all fields of its reference", async () => {
  await using folder = await tempDir();
  await output("unshare", ["--net", PROGRAM, "docs", "--config", folder.path]);
  const paths: string[] = [];
  for (
    const file of (await output("find", [folder.path, "-name", "[a-z]*.md"])).trim().split("\n")
  ) {
    const text = await Deno.readTextFile(file);
    let parent = /^title: (\w+)/m.exec(text)![1]!;
    for (const [, heading, key] of text.matchAll(/^#+ .*\{#(.+)\}$|^\|`([\w-]+)` \|/gm)) {
      // Headings have an empty part for an item of a list.
      if (heading) parent = heading.replace(/\.(?=\.|$)/g, "[]");
      else paths.push(`${parent}.${key}`.replace(/^Config\./, ""));
    }
  }
  assert.ok(paths.length > 500);
  const known = talosSettings();
  assert.deepEqual(paths.filter((path) => !known.has(path)), []);
}, await installClient());
