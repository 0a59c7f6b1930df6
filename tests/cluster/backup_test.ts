/**
 * Backups of three control planes and a worker: outages, refusals, and restores after a total loss.
 */
// @size long
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { Encrypter } from "age-encryption";
import { backupName, Bucket, listBackups, SUFFIX } from "$lib/backup/mod.ts";
import { eventually as soon } from "$lib/clock/testing.ts";
import { createSecrets, encodeSecrets } from "$lib/config/mod.ts";
import { exists, tempDir } from "$lib/files/mod.ts";
import { installCondaTools } from "../../mkimage/conda.ts";
import { ageKey, Minio } from "../support/minio.ts";
import { say } from "../support/served_images.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

containerTest("the folder, the bucket and the key bring back an erased cluster", async () => {
  await using work = await tempDir();
  await using minio = await new Minio(work.path).start();
  using bucket = new Bucket(minio.s3);
  const key = join(work.path, "key");
  const recipient = await ageKey(key);
  await using cluster = await ContainerCluster.create(
    { name: "backup", masters: 3, workers: 1, blank: true },
  );
  const { user, kubectl, folder, masters } = cluster;
  const first = masters[0]!;
  const talosctl = async (code: number, expected: RegExp, ...args: string[]) => {
    const began = Date.now();
    // $TALOSCONFIG has a higher priority than $TOPFCONFIG, except for plan and sync.
    const flags = args[0] === "backup" ? ["--folder", folder] : [];
    const run = await user.run([...args, ...flags], { TOPFCONFIG: join(folder, "topf.yaml") });
    const text = run.stderr + run.stdout;
    say(`talosctl ${args.join(" ")}: ${Math.round((Date.now() - began) / 1_000)} s\n${text}`);
    assert.match(text, expected);
    assert.equal(run.code, code);
    assert.ok(!text.includes(minio.s3.secretAccessKey));
  };
  const failures: string[] = [];
  const step = (name: string, work: () => Promise<unknown>) =>
    work().catch((error) => say(failures[failures.length] = `FAILED ${name}: ${error.stack}`));
  const patch = (value: object) => ["-n", first, "patch", "mc", "-p", JSON.stringify(value)];
  const restore = ["backup", "restore", "--identity", key, "--timeout", "4m"];
  const secret = () => kubectl.print(["get", "secret", "kept", "-o", "jsonpath={.data.a}"]);

  const s3 = { ...minio.s3, endpoint: `http://10.0.2.2:${minio.port}` };
  await Deno.mkdir(join(folder, "control-plane"), { recursive: true });
  await Deno.writeTextFile(
    join(folder, "control-plane", "backup.yaml"),
    JSON.stringify({
      machine: { metrics: { port: 9101 } },
      cluster: { backup: { recipients: [recipient], s3 } },
    }),
  );
  await talosctl(0, /./, "sync", "--yes", "--new", cluster.names.join());
  await cluster.fetchKubeconfig();
  await kubectl.print(["create", "secret", "generic", "kept", "--from-literal=a=survives"]);

  await step("only the leader saves, and others on request", async () => {
    assert.equal((await listBackups(bucket)).length, 1);
    await talosctl(0, /saved backup/, "backup", "now");
    await talosctl(0, /^NAME.*\n.* scheduled\n.* requested\n$/, "-n", first, "backup", "list");
    await talosctl(0, /is intact/, "backup", "verify", "--identity", key);
    await talosctl(0, /saved backup \w+\/sync\/[^]*upgrading/, "upgrade-k8s");
  });

  await step("a wrong key is rolled back", async () => {
    const wrong = patch({ cluster: { backup: { s3: { secretAccessKey: "wrong" } } } });
    await talosctl(1, /rolled back[^]*SignatureDoesNotMatch/, ...wrong);
  });

  await step("an outage shows, and undoes no other change", async () => {
    await minio.stop();
    await using _ = { [Symbol.asyncDispose]: async () => void await minio.start() };
    await talosctl(1, /Cannot list/, "backup", "now");
    await talosctl(2, /backup\.failed/, "why");
    assert.match((await user.run(["status"])).stdout, /Backups cannot be saved|backup\.failed/);
    const url = `http://${first}:9101/metrics`;
    const { stdout } = await cluster.inNetwork(["curl", "-s", "--noproxy", "*", url]);
    assert.match(stdout, /code="backup\.failed"[^]*\ntalos_backup_time_seconds \d{10}/);
    await talosctl(0, /./, ...patch({ machine: { nodeLabels: { a: "b" } } }));
    await talosctl(1, /Cannot take a backup before the change/, "sync", "--yes");
  });
  await step("sync saves first", () => talosctl(0, /saved backup \w+\/sync\//, "sync", "--yes"));

  await step("bad backups are refused, and nothing is erased", async () => {
    const members = await cluster.members();
    const { name } = (await listBackups(bucket))[0]!;
    const read = async (end: string) =>
      Buffer.concat(await Array.fromAsync(bucket.read(name + end)));
    const snapshot = await read(SUFFIX.snapshot);
    const secrets = await read(SUFFIX.secrets);
    const age = new Encrypter();
    age.addRecipient(recipient);
    const foreign = await age.encrypt(encodeSecrets(await createSecrets({ now: new Date() })));
    const bad = backupName(name.replace(/\/.*/, "/"), "bad", 1e12);
    const refuse = async (reason: RegExp, snapshot: Uint8Array, secrets: Uint8Array) => {
      await bucket.write(bad + SUFFIX.snapshot, [snapshot]);
      await bucket.write(bad + SUFFIX.secrets, [secrets]);
      await talosctl(1, reason, ...restore, bad, "--force", "--yes");
    };
    await refuse(/it is a copy of/, snapshot, secrets);
    await refuse(/is not signed/, snapshot, foreign);
    await talosctl(1, /has quorum/, ...restore, "--yes");
    await talosctl(1, /add --yes to confirm/, ...restore, "--force");
    assert.deepEqual(await cluster.members(), members);
  });

  await step("a local snapshot replaces running members, and only their data", async () => {
    await user.print(["-n", first, "etcd", "snapshot", "own.db"]);
    await kubectl.print(["delete", "secret", "kept"]);
    await kubectl.print(["create", "secret", "generic", "later"]);
    const volume = join(cluster.path(first, "var"), "volume");
    await Deno.writeTextFile(volume, "");
    const args = ["-n", first, "backup", "restore", "own.db", "--force", "--yes", "--timeout=4m"];
    await talosctl(0, /(saved the current etcd data[^]*){3}was restored/, ...args);
    assert.equal(await kubectl.print(["get", "secrets", "-o", "name"]), "secret/kept\n");
    assert.ok(await exists(volume));
  });

  await step("a leader that is killed during an upload leaves no backup", async () => {
    await talosctl(0, /saved/, "backup", "now");
    for (let i = 0; i < 30; i++) {
      await Deno.writeFile(join(work.path, "large"), randomBytes(900_000));
      await kubectl.print(["create", "configmap", `large-${i}`, `--from-file=${work.path}/large`]);
    }
    const before = await listBackups(bucket);
    const id = await cluster.leader();
    const [leader] = [...await cluster.members()].find(([, one]) => one === id)!;
    const saving = assert.rejects(cluster.talosctl(leader, "backup", "now"));
    await soon(async () => (await minio.call("GET", "uploads")).includes("<Upload>"));
    await cluster.kill(leader);
    await saving;
    assert.deepEqual(await listBackups(bucket), before);
    await talosctl(1, /--skip-unreachable/, ...restore, "--force", "--yes");
    await talosctl(0, /saved backup .* MB/, "backup", "now");
  });

  await step("two commands bring back erased control planes", async () => {
    for (const node of masters) if (await cluster.isOn(node)) await cluster.kill(node);
    for (const node of masters) await cluster.erase(node).then(() => cluster.start(node));
    const hosts = masters.map((node) => cluster.node(node).name).join();
    await talosctl(0, /backup restore/, "sync", "--yes", "--new", hosts);
    await talosctl(0, /the cluster was restored/, ...restore);
    assert.equal(atob(await secret()), "survives");
    assert.deepEqual(await cluster.readyNodes(), cluster.names);
    assert.equal((await cluster.members()).size, 3);
    await talosctl(0, /./, "plan");
    await eventually(() => talosctl(0, /./, "why"), 120_000);
  });
  assert.deepEqual(failures, []);
}, { size: "long", unless: await installCondaTools() });
