/** `gen cluster --import` with ten clusters whose files the `talosctl` of Talos 1.12 generates. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { parse, parseAllDocuments } from "yaml";
import { output, rootTest } from "$ffi/testing.ts";
import { Home } from "../spec/spec.ts";
import { assertDocumented } from "../doc_examples.ts";
import { installClient, PROGRAM } from "./talos_client.ts";

/** A file in `talos_clusters`. Its secret values contain the word SECRET. */
interface Cluster {
  /** The arguments of `gen config`. */
  readonly args: string[];
  readonly all?: string;
  readonly controlplane?: string;
  readonly worker?: string;
  readonly files: Record<string, { role: string; patch?: string }>;
  /** Our flags for the machines whose addresses are not in their files. */
  readonly nodes?: string[];
  /** The file of each host, unless it is named after the host. */
  readonly hosts?: Record<string, string>;
  /** Settings that the cluster loses, and the text that has to report each one. */
  readonly lost?: Record<string, string>;
}

const CLUSTERS = join(import.meta.dirname!, "talos_clusters");

const ALWAYS_LOST = {
  "cluster.secret": "cluster.secret",
  "machine.install.image": "machine.install.image",
};

async function generate({ args, all, controlplane, worker, files }: Cluster): Promise<void> {
  const talos = (...words: string[]) => output("unshare", ["--net", PROGRAM, ...words]);
  const patches = Object.entries({ "": all, "-control-plane": controlplane, "-worker": worker })
    .flatMap(([suffix, patch]) => patch ? `--config-patch${suffix}=${patch}` : []);
  await talos("gen", "config", ...args, ...patches, "--output", "base");
  await Deno.mkdir("in");
  for (const [name, { role, patch }] of Object.entries(files)) {
    const base = `base/${role}.yaml`;
    if (patch) await talos("machineconfig", "patch", base, "--patch", patch, "-o", `in/${name}`);
    else await Deno.copyFile(base, `in/${name}`);
    await talos("validate", "--config", `in/${name}`, "--mode", "metal");
  }
}

/** Returns every scalar in a file by its path. It deliberately uses none of our own code. */
async function scalarsIn(path: string): Promise<Map<string, unknown>> {
  const flatten = (value: unknown, at: string): [string, unknown][] =>
    typeof value === "object"
      ? Object.entries(value ?? {}).flatMap(([key, item]) => flatten(item, `${at}.${key}`))
      : [[at.slice(1), value]];
  const documents = parseAllDocuments(await Deno.readTextFile(path)).map((one) => one.toJS());
  return new Map(
    documents.flatMap((one) => flatten(one, one.kind ? `.${one.kind}/${one.name ?? ""}` : "")),
  );
}

async function assertSameSettings(cluster: Cluster, host: string, report: string): Promise<void> {
  const theirs = await scalarsIn(`in/${cluster.hosts?.[host] ?? `${host}.yaml`}`);
  const ours = await scalarsIn(`out/output/${host}.yaml`);
  const lost = Object.entries({ ...ALWAYS_LOST, ...cluster.lost });
  for (const [path, value] of theirs) {
    if (ours.get(path) === value) continue;
    const [, warning] = lost.find(([prefix]) => path.startsWith(prefix)) ?? [];
    assert.ok(warning && report.includes(warning), `${host} lost ${path} without a warning`);
  }
  const added = [...ours].filter(([path, value]) => value !== "" && !theirs.has(path));
  assert.deepEqual(added.filter(([path]) => path !== "machine.install.bootloader"), []);
}

async function assertSecretsProtected(): Promise<void> {
  await output("git", ["init", "-q", "out"]);
  const tracked = await output("git", ["-C", "out", "ls-files", "--others", "--exclude-standard"]);
  for (const name of tracked.trim().split("\n")) {
    // LS0tLS1CRUdJTi starts PEM in base64.
    assert.doesNotMatch(await Deno.readTextFile(`out/${name}`), /SECRET|LS0tLS1CRUdJTi/, name);
  }
  assert.equal(await output("find", ["out", "-name", "secrets.yaml", "!", "-perm", "600"]), "");
}

const skip = await installClient();

for (const name of [...Deno.readDirSync(CLUSTERS)].map(({ name }) => name).sort()) {
  rootTest(`gen cluster --import loses no setting of ${name} without a warning`, async () => {
    const cluster: Cluster = parse(await Deno.readTextFile(join(CLUSTERS, name)));
    await using home = await Home.make();
    await generate(cluster);
    const args = ["gen", "cluster", "--import", "in", "-o", "out", ...cluster.nodes ?? []];
    const imported = await home.run(args);
    assert.equal(imported.code, 0, imported.stderr);
    assert.doesNotMatch(imported.stdout + imported.stderr, /SECRET/);
    const rendered = await home.run(["render", "--folder", "out"]);
    assert.equal(rendered.code, 0, rendered.stderr);

    const { nodes } = parse(await Deno.readTextFile("out/topf.yaml"));
    assert.equal(nodes.length, Object.keys(cluster.hosts ?? cluster.files).length);
    for (const { host, ip } of nodes) {
      assert.ok(ip, `${host} has no address`);
      await assertSameSettings(cluster, host, imported.stderr);
    }
    await assertSecretsProtected();
  }, skip);
}

rootTest("docs/move.md shows the current output of gen cluster --import", async () => {
  await using home = await Home.make();
  const generate = [PROGRAM, "gen", "config", "demo", "https://10.0.0.5:6443"];
  await output("unshare", ["--net", ...generate]);
  const command = "gen cluster --import controlplane.yaml worker.yaml " +
    "--control-planes cp1=10.0.0.5 --workers w1=10.0.0.6";
  const { stdout, stderr } = await home.runVerbatim(command.split(" "));
  const printed = (stdout + stderr).replaceAll(home.path, "/home/me");
  assertDocumented("import", `talosctl ${command}`, printed);
}, skip);
