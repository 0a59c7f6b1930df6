import assert from "node:assert/strict";
import { configDiff, parseConfig, parsePatch } from "$lib/config/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { openFolder } from "../folder/mod.ts";
import { denoHost } from "../host.ts";
import { testCreateOptions } from "../testing/cluster.ts";
import { configure } from "./create.ts";
import { DEFAULT_NETWORK, planNetwork } from "./network.ts";
import { planNodes } from "./plan.ts";

Deno.test("writeFolder() keeps the settings of cluster create, with each node's own names", async () => {
  await using home = await tempDir();
  const host = denoHost({}, { out() {}, err() {} });
  const options = testCreateOptions(home.path, "", {
    masters: 2,
    workers: 1,
    folder: `${home.path}/folder`,
    network: { ...planNetwork(DEFAULT_NETWORK), vip: "10.0.2.50" },
    config: { dnsDomain: "example", kubernetesVersion: "1.36.8" },
    patch: parsePatch("debug: true\n---\n[{op: add, path: /machine/env, value: {A: b}}]"),
  });
  const nodes = planNodes(options, options.network, (index) => `127.0.0.${index + 1}`);
  const { configs } = await configure(host, options, nodes, "https://10.0.2.50:6443", []);
  const folder = await openFolder(host, options.folder!);
  assert.deepEqual(folder.nodes.map(folder.endpoint), ["127.0.0.1", "127.0.0.2", "127.0.0.3"]);
  const differences = folder.nodes.map((node) =>
    configDiff(parseConfig(configs.get(node.host)!).config!, folder.render(node).config)
      .match(/^[-+].*/gm)?.map((line) => line.replace(/ +/, " "))
  );
  assert.deepEqual(differences, [["- - 127.0.0.2", "- - 127.0.0.2"], undefined, undefined]);
});
