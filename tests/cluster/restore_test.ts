/**
 * Restores a cluster with three control planes from a backup and from a surviving node.
 */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { retry, systemClock } from "$lib/clock/mod.ts";
import { IMAGES, parseConfig } from "$lib/config/mod.ts";
import { HttpError, SecureHttp } from "$lib/http/mod.ts";
import { KubeClient, TYPES } from "$lib/kube/mod.ts";
import { accessOf } from "$lib/kube/kubeconfig.ts";
import { startWriters } from "../faults/run.ts";
import { say } from "../support/served_images.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const MASTERS = ["10.0.2.15", "10.0.2.16", "10.0.2.17"] as const;
const [FIRST, SECOND, THIRD] = MASTERS;
const NEW_TOKEN = "newtok.0123456789abcdef";
const LONG = { size: "long" } as const;

let cluster: ContainerCluster;

/** Runs talosctl, checks its exit status, and returns all that it has printed. */
async function talosctl(status: number, ...args: string[]): Promise<string> {
  const began = Date.now();
  const { code, stdout, stderr } = await cluster.user.run(args);
  const text = stderr + stdout;
  say(`talosctl ${args.join(" ")}: ${Math.round((Date.now() - began) / 1_000)} s\n${text}`);
  assert.equal(code, status, text);
  return text;
}

/** Returns the arguments of the commands in `text` that end with `command`. */
function printedCommands(text: string, command: string): string[][] {
  const quoted = [...text.matchAll(/"talosctl ([^"]*)"/g)].map(([, words = ""]) => words);
  return [...new Set(quoted)].filter((one) => one.endsWith(command)).map((one) => one.split(" "));
}

async function apiAccess(node: string) {
  const access = accessOf(await Deno.readTextFile(cluster.kubectl.kubeconfig));
  return { ...access, url: `https://${cluster.node(node).address}:6443` };
}

/** Returns the control planes whose API server answers a list from its cache. */
async function servingNodes(): Promise<string[]> {
  const answers = await Promise.all(MASTERS.map(async (node) => {
    using http = new SecureHttp(await apiAccess(node), 3_000);
    const listed = http.text("GET", "/api/v1/namespaces?resourceVersion=0");
    return await listed.then(() => [node], () => []);
  }));
  return answers.flat();
}

async function logsIn(node: string, token: string): Promise<boolean> {
  const { url, ca } = await apiAccess(node);
  using http = new SecureHttp({ url, ca });
  const headers = { authorization: `Bearer ${token}` };
  return await http.text("GET", "/api", { headers }).then(() => true, (error) => {
    if (error instanceof HttpError && error.status === 401) return false;
    throw error;
  });
}

/** Returns the process IDs of the four kubelets and the nine programs of the control planes. */
async function runningPrograms(): Promise<string[]> {
  const pattern = /^\S+\s+(\d+)\s.*\/(kubelet|kube-(?:apiserver|controller-manager|scheduler)) /gm;
  const programsOf = async (node: string) => {
    const table = await cluster.talosctl(node, "processes");
    return [...table.matchAll(pattern)].map(([, pid, name]) => `${node} ${name} ${pid}`);
  };
  // On a busy host, a leader can lose its lease and restart.
  return await retry(async () => {
    const found = (await Promise.all(cluster.nodes.map(({ ip }) => programsOf(ip)))).flat();
    assert.equal(found.length, 13, found.join("\n"));
    return found;
  }, { pauseMs: 2_000, limitMs: 120_000 });
}

async function assertNewDeploymentRuns(name: string): Promise<void> {
  const { kubectl } = cluster;
  await kubectl.print(["create", "deployment", name, "--image", IMAGES.pause, "--replicas=2"]);
  await kubectl.print(["rollout", "status", `deployment/${name}`, "--timeout=180s"]);
}

containerTest(
  "each of two restores in a row leaves only the backup and the configuration",
  async () => {
    cluster = await ContainerCluster.create({ name: "restore", masters: 3, workers: 1 });
    const { kubectl } = cluster;
    const { config } = parseConfig(await Deno.readTextFile(cluster.configFile(FIRST)));
    const oldToken = config!.cluster.token!;
    await kubectl.print(["create", "configmap", "kept"]);
    await cluster.talosctl(FIRST, "etcd", "snapshot", "backup.db");
    const patch = JSON.stringify([{ op: "replace", path: "/cluster/token", value: NEW_TOKEN }]);
    await talosctl(
      0,
      "-n",
      MASTERS.join(),
      "patch",
      "mc",
      "--parallel",
      "--skip-trial",
      "-p",
      patch,
    );
    await kubectl.print([
      "-n",
      "kube-system",
      "delete",
      "secret",
      `bootstrap-token-${oldToken.slice(0, 6)}`,
    ]);

    for (const round of ["one", "two"]) {
      await kubectl.print(["create", "configmap", `later-${round}`]);
      const binding = [
        "clusterrolebinding",
        round,
        "--clusterrole=cluster-admin",
        "--user=mallory",
      ];
      await kubectl.print(["create", ...binding]);
      const { resourceVersion } = (await kubectl.get("configmap", `later-${round}`)).metadata;
      const before = await runningPrograms();
      using watcher = new KubeClient(await apiAccess(SECOND));
      const select = {
        namespace: "default",
        resourceVersion,
        signal: AbortSignal.timeout(900_000),
      };
      const watch = Array.fromAsync(watcher.watch(TYPES.configMaps, select)).catch(() => []);

      const restore = ["backup", "restore", "backup.db", "--force"];
      const question = await talosctl(1, ...restore);
      assert.match(question, new RegExp(`lost: configmaps default/later-${round}[^]*add --yes`));
      assert.match(
        await talosctl(0, ...restore, "--yes"),
        /the cluster was restored from backup.db\n$/,
      );

      assert.deepEqual(await watch, []);
      const after = await runningPrograms();
      assert.deepEqual(after.filter((one) => before.includes(one)), []);
      for (const node of MASTERS) {
        const access = await apiAccess(node);
        using http = new SecureHttp(access);
        using kube = new KubeClient(access);
        const path = "/api/v1/namespaces/default/configmaps";
        type List = { items: { metadata: { name: string } }[] };
        for (const query of ["", "?resourceVersion=0"]) {
          const { items } = await http.json<List>("GET", path + query);
          assert.deepEqual(items.map(({ metadata }) => metadata.name), [
            "kept",
            "kube-root-ca.crt",
          ]);
        }
        assert.ok(await kube.find(TYPES.configMaps, { namespace: "default", name: "kept" }));
        const resumed = await http.text(
          "GET",
          `${path}?watch=1&resourceVersion=${resourceVersion}`,
        );
        assert.match(resumed, /"code":410/);
        const canI = await kubectl.run([
          "-s",
          access.url,
          "auth",
          "can-i",
          "*",
          "*",
          "--as=mallory",
        ]);
        assert.equal(canI.stdout.trim(), "no", canI.stderr);
        assert.equal(await logsIn(node, oldToken), false);
        assert.equal(await logsIn(node, NEW_TOKEN), true);
      }
      await assertNewDeploymentRuns(round);
    }
    await eventually(() => talosctl(0, "why"), 120_000);
  },
  LONG,
);

/** Starts control planes that have the data of a replaced cluster, and brings them back. */
async function returnAndRejoin(survivor: string, ...old: string[]): Promise<void> {
  for (const node of old) await cluster.start(node);
  const startedMs = performance.now();
  let why = "";
  await eventually(async () => {
    why = await talosctl(2, "why");
    assert.equal(printedCommands(why, "etcd rejoin").length, old.length);
  }, 60_000);
  while (performance.now() - startedMs < 60_000) {
    assert.deepEqual(await servingNodes(), [survivor]);
    await systemClock.sleep(2_000);
  }
  assert.equal(
    (await cluster.user.run(["status"])).stdout.match(/ replaced /g)?.length,
    old.length,
  );
  for (const command of printedCommands(why, "etcd rejoin")) {
    const [, saved = ""] =
      /etcd data to "(.*)"[^]*has joined/.exec(await talosctl(0, ...command)) ??
        [];
    assert.match(await talosctl(0, "etcd", "check-snapshot", saved), /is intact/);
  }
  assert.equal((await cluster.members()).size, 3);
  assert.deepEqual(await servingNodes(), MASTERS);
  await eventually(() => talosctl(0, "why"), 180_000);
}

/**
 * Kills all control planes while clients write. Returns the names of the ConfigMaps that were
 * acknowledged at least a second before.
 */
async function writeAndLosePower(): Promise<string[]> {
  await using writers = await startWriters(cluster);
  await eventually(async () => assert.ok(writers.acknowledged.length >= 30));
  const required = writers.acknowledged.map(({ name }) => name);
  await systemClock.sleep(1_000);
  for (const node of MASTERS) await cluster.kill(node);
  return required;
}

containerTest(
  "the last control plane recovers with its writes, and the others rejoin",
  async () => {
    const required = await writeAndLosePower();
    // etcd answers no client until it has had a quorum, so the data has to come from the disk.
    await cluster.start(THIRD);
    let commands: string[][] = [];
    await eventually(async () => {
      commands = printedCommands(await talosctl(2, "why"), "etcd recover");
      assert.equal(commands.length, 1);
    }, 120_000);
    const older = await talosctl(1, "backup", "restore", "backup.db", "--skip-unreachable");
    assert.match(older, /lost: configmaps .* more\n[^]*"talosctl etcd recover" instead/);

    const text = await talosctl(0, ...commands[0]!, "--yes");
    assert.match(text, /follower[^]*the cluster was restored from the data on 10.0.2.17\n$/);
    assert.doesNotMatch(text, /cannot take a snapshot/);
    const { items } = await cluster.kubectl.get("configmaps", "-s", (await apiAccess(THIRD)).url);
    const stored = items.map(({ metadata }: { metadata: { name: string } }) => metadata.name);
    assert.deepEqual(required.filter((name) => !stored.includes(name)), []);
    await returnAndRejoin(THIRD, FIRST, SECOND);
    await assertNewDeploymentRuns("recovered");
  },
  LONG,
);

containerTest(
  "old etcd members stop when they learn of a bootstrap --recover-from",
  async () => {
    await using all = cluster;
    const snapshot = join(all.user.home, "second.db");
    await cluster.talosctl(FIRST, "etcd", "snapshot", snapshot);
    // The first control plane is installed again, and so remembers no cluster.
    await cluster.kill(FIRST);
    await cluster.erase(FIRST);
    await cluster.start(FIRST);
    for (const node of [SECOND, THIRD]) await cluster.setLink(node, false);
    await cluster.configure(FIRST);
    const own = ["-e", cluster.node(FIRST).address, "-n", FIRST];
    await eventually(() => talosctl(0, ...own, "bootstrap", "--recover-from", snapshot));
    assert.equal(await logsIn(FIRST, NEW_TOKEN), false, "its configuration has the first token");

    for (const node of [SECOND, THIRD]) await cluster.setLink(node, true);
    await eventually(async () => {
      assert.equal(printedCommands(await talosctl(2, "why"), "etcd rejoin").length, 2);
      for (const node of [SECOND, THIRD]) {
        assert.match(await cluster.talosctl(node, "get", "problems"), /etcd\.replaced/);
      }
      assert.deepEqual(await servingNodes(), [FIRST]);
    }, 60_000);
    await returnAndRejoin(FIRST, SECOND, THIRD);
  },
  LONG,
);
