/** Backups with real etcd, MinIO and age: the schedule, the process that saves, and talosctl. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { zstdDecompressSync } from "node:zlib";
import {
  type BackupJob,
  backupName,
  Bucket,
  listBackups,
  signatureSuffix,
  signingKey,
  SUFFIX,
} from "$lib/backup/mod.ts";
import { systemClock } from "$lib/clock/mod.ts";
import {
  createSecrets,
  encodeConfig,
  encodeSecrets,
  generateConfig,
  type MachineConfig,
} from "$lib/config/mod.ts";
import { EtcdClient, writeKey } from "$lib/etcd/mod.ts";
import { componentProgram, TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { Latest } from "$lib/service/mod.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { runJob } from "../../cmd/backup/main.ts";
import { type BackupDeps, Backups } from "../../cmd/machined/etcd/backups.ts";
import { newestBackup } from "../../cmd/talosctl/backup/hooks.ts";
import {
  DEAD_NODE,
  responsesPerNode,
  targetNodes,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { condaProgram, installCondaTools } from "../../mkimage/conda.ts";
import { ROOT } from "../../mkimage/paths.ts";
import { run } from "../../mkimage/tools.ts";
import { ageKey, Minio } from "../support/minio.ts";
import { Home } from "./spec.ts";

const HOUR_MS = 3_600_000;
const FOLDER = "00000000000000aa/";
const signal = new AbortController().signal;
const test = testsWith("etcd", "etcdutl", ...await installCondaTools() ? ["conda-forge"] : []);

const launcher: BackupDeps["launcher"] = {
  launch: async (role) =>
    new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", "--quiet", join(ROOT, "cmd/node/main.ts"), role],
      stdin: "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn(),
};

test("backups in a bucket", async (t) => {
  await using home = await Home.make();
  await using etcd = await TestEtcd.make();
  const member = await etcd.start({ name: "a" });
  await using minio = await new Minio(home.path).start();
  await etcd.healthy(member);
  const secrets = await createSecrets({ now: new Date() });
  using client = etcd.client(member);
  await writeKey(client, "/registry/configmaps/default/kube-root-ca.crt", secrets.kubernetesCa.crt);
  const target = { endpoints: [member.clientUrl], ca: etcd.ca.crt, client: etcd.leaf };
  const recipients = [await ageKey("key"), await ageKey("second")];
  const s3 = { ...minio.s3, prefix: "a/b/" };
  const settings = { interval: HOUR_MS, keep: 2, recipients, s3 };
  const source = { kind: "scheduled" as const, clusterName: "my demo", etcd: target };
  const job = (changes: Partial<BackupJob["settings"]> = {}, other = {}) =>
    runJob({
      settings: { ...settings, ...changes },
      http: {},
      folder: FOLDER,
      testsWrite: false,
      signingKey: signingKey(secrets)!,
      source: { ...source, secrets: encodeSecrets(secrets), ...other },
    }, () => {});
  using bucket = new Bucket(s3);
  const keys = () => Array.fromAsync(bucket.list(), ({ key }) => key);
  const read = async (key: string) => Buffer.concat(await Array.fromAsync(bucket.read(key)));
  const objects = (name: string) =>
    [SUFFIX.secrets, SUFFIX.snapshot, signatureSuffix(signingKey(secrets)!, name, "scheduled")]
      .map((suffix) => name + suffix);
  // A restore needs a talosconfig even if it fails before it calls a node.
  const unreachable = testTalosconfig(await testPki(), { endpoints: ["127.0.0.1:1"] });
  await Deno.writeTextFile("config", unreachable);
  /** The flags that select the cluster in the current step. */
  let selector = ["--talosconfig=config"];
  const talosctl = (...args: string[]) =>
    home.run(["backup", ...args, ...selector, "--bucket", "s3://backups/a/b"], minio.env);
  const refused = async (reason: RegExp, ...args: string[]) => {
    const { code, stderr } = await talosctl(...args);
    assert.match(stderr, reason);
    assert.equal(code, 1);
  };
  let name = "";

  await t.step("runJob() prunes only its own names of its cluster, after a success", async () => {
    const aged = (hours: number, cluster = "renamed", folder = FOLDER) =>
      objects(backupName(folder, cluster, Date.now() - hours * HOUR_MS));
    const future = aged(-99);
    const kept = [...aged(2), ...aged(9, "a", "00000000000000bb/"), `${FOLDER}a${SUFFIX.snapshot}`];
    const all = [...kept, ...future, ...aged(3), aged(4)[0]!];
    for (const key of all) await bucket.write(key, []);
    const dead = { etcd: { ...target, endpoints: ["https://127.0.0.1:2"] } };
    assert.match((await job({}, dead)).fault!.detail, /refused/);
    assert.deepEqual(await keys(), all.sort());
    const unpruned = await job({ keep: 0 });
    assert.deepEqual(await keys(), [...all, ...objects(unpruned.newest!.name)].sort());
    for (const key of objects(unpruned.newest!.name)) await bucket.remove(key);
    name = (await job()).newest!.name;
    assert.deepEqual(await keys(), [...kept, ...future, ...objects(name)].sort());
    await refused(/is dated in the future/, "restore");
    for (const key of future) await bucket.remove(key);
    // None is due, so etcd is not called.
    assert.equal((await job({}, dead)).fault, undefined);
  });

  await t.step("age and zstd give a file for etcdutl", async () => {
    await Deno.writeFile(`own${SUFFIX.snapshot}`, await read(name + SUFFIX.snapshot));
    await run(condaProgram("age"), [
      "-d",
      "-i",
      "second",
      "-o",
      "own.zst",
      `own${SUFFIX.snapshot}`,
    ]);
    await Deno.writeFile("own.db", zstdDecompressSync(await Deno.readFile("own.zst")));
    await run(componentProgram("etcdutl")!, ["snapshot", "restore", "own.db"]);
  });

  await t.step("Bucket.write() sends parts, and leaves nothing after an error", async () => {
    const data = randomBytes(9 << 20);
    async function* failing() {
      yield data;
      assert.match(await minio.call("GET", "uploads"), /<Upload>/);
      throw new Error("cut");
    }
    await assert.rejects(bucket.write("large", failing()), { message: "cut" });
    assert.doesNotMatch(await minio.call("GET", "uploads"), /<Upload>/);
    await assert.rejects(read("large"), /NoSuchKey/);
    await bucket.write("large", [data.subarray(0, 5), data.subarray(5)]);
    assert.ok(data.equals(await read("large")));
  });

  await t.step("Bucket names itself in the host name, and uses a proxy", async () => {
    const access = { ...s3, endpoint: "http://localhost:2/", virtualHost: true };
    using named = new Bucket(access, { proxy: { url: s3.endpoint } });
    assert.equal((await listBackups(named))[0]?.name, name);
  });

  await t.step("backup list and verify need only the bucket and the key", async () => {
    selector = [];
    assert.match(
      (await talosctl("list")).stdout,
      new RegExp(`^NAME[^]*\n${name} .* kB +unknown +scheduled\n$`),
    );
    const { stderr } = await talosctl("verify", "-i", "key", "--secrets-out", "secrets.yaml");
    assert.match(stderr, /bootstrapped or restored after backup 0+bb[^]* is intact \(revision 2/);
    assert.equal(await Deno.readTextFile("secrets.yaml"), encodeSecrets(secrets));
    assert.equal((await Deno.stat("secrets.yaml")).mode! & 0o777, 0o600);
    await refused(/already exists/, "verify", "-i", "key", "--secrets-out", "secrets.yaml");
    await refused(/has no backup named "other"/, "verify", "other");
    await refused(/--identity is required/, "verify");
    await refused(/not contain a valid AGE-SECRET-KEY/, "verify", "-i", "secrets.yaml");
    await ageKey("wrong");
    await refused(/not encrypted for any of the keys in "wrong"/, "verify", "-i", "wrong");
  });

  await t.step("backup restore refuses cut and damaged files before it calls a node", async () => {
    selector = ["--talosconfig=config"];
    await refused(
      /download it to the same directory/,
      "verify",
      `own${SUFFIX.snapshot}`,
      "-i",
      "key",
    );
    await Deno.writeFile(`own${SUFFIX.secrets}`, await read(name + SUFFIX.secrets));
    for (const path of [`own${SUFFIX.snapshot}`, "own.db"]) {
      const good = await Deno.readFile(path);
      const cuts = [0, 100, good.length >> 1, -1].map((end) => good.subarray(0, end));
      for (const bad of [...cuts, good.with(-99, good.at(-99)! ^ 1)]) {
        await Deno.writeFile(path, bad);
        await refused(/is truncated or corrupted/, "restore", path, "-i", "key");
      }
      await Deno.writeFile(path, good);
      assert.equal((await talosctl("verify", path, "-i", "key")).code, 0);
    }
    await Deno.writeFile("copy.db", (await Deno.readFile("own.db")).subarray(0, -32));
    await refused(/add --skip-hash-check/, "verify", "copy.db");
    assert.equal((await talosctl("verify", "copy.db", "--skip-hash-check")).code, 0);
  });

  await t.step("backup verify refuses a backup of another cluster than the folder's", async () => {
    const nodes = [{ host: "a", ip: "127.0.0.1", role: "control-plane" }];
    const file = { clusterName: "a", clusterEndpoint: "https://127.0.0.1:6443", nodes };
    await Deno.writeTextFile("topf.yaml", JSON.stringify({ ...file, kubernetesVersion: "1.37.3" }));
    selector = ["--folder", "."];
    assert.match(
      (await talosctl("verify", "own.db")).stderr,
      /^cannot verify where this snapshot came from/,
    );
    const other = await createSecrets({ now: new Date() });
    await Deno.writeTextFile("secrets.yaml", encodeSecrets(other));
    await refused(/is from another cluster/, "verify", "-i", "key", "--allow-other-cas");
    await refused(/does not contain the cluster\.ca/, "verify", "own.db");
    await Deno.writeTextFile("secrets.yaml", encodeSecrets({ ...secrets, ca: other.ca }));
    await refused(/does not contain the machine\.ca/, "verify", "-i", "key");
    assert.equal((await talosctl("verify", "-i", "key", "--allow-other-cas")).code, 0);
  });

  const base = generateConfig("controlplane", { ...source, endpoint: "https://a:6443", secrets });
  const good = { ...base, cluster: { ...base.cluster, backup: settings } };
  const config: BackupDeps["config"] = { running: new Latest(), pending: new Latest() };
  config.running.set({ text: "", config: good });
  let laterMs = 0;
  const access = { target: async () => target, local: async () => new EtcdClient(target) };
  const backups = new Backups({ config, access, launcher, log() {} }, {
    ...systemClock,
    now: () => Date.now() + laterMs,
    monotonic: () => laterMs,
  });
  const codes = async () => (await backups.reconcile(signal)).map(({ code }) => code);
  const trial = async (before: MachineConfig, next = settings) => {
    config.pending.set({ changes: [], trial: { rollback: encodeConfig(before) } as never });
    return await backups.setting.apply(next, undefined, signal) ?? [];
  };

  await t.step(
    "backup restore copies the database of a stopped member before it erases",
    async () => {
      const calls: string[] = [];
      const done = (
        call: string,
      ) => (calls.push(call), { messages: [{ hadData: true, metadata: {} }] });
      let served = good;
      const etcdConfig = good.cluster.etcd!;
      const own = "10.0.0.1";
      const worker = "10.0.0.2";
      const nodes = [{ address: own, ready: true, heartbeatAge: {} }, {
        address: worker,
        name: "w",
      }];
      const members = { complete: true, controlPlanes: [own, DEAD_NODE], workers: [worker], nodes };
      const problems = [{ code: "kubelet.notApproved", confirmed: true }];
      const revision = () => calls.includes("bootstrap") ? 10n ** 12n : 0n;
      const answer = (headers: Headers) =>
        targetNodes(headers)[0] === worker ? { hostname: "w", addresses: [worker], problems } : {
          addresses: [own],
          state: {
            machineType: "controlplane",
            etcd: calls.length && 2,
            etcdCluster: { id: "1", restoreRevision: revision() },
            restore: { revision: revision() },
          },
          members,
        };
      const pki = await testPki();
      await using node = await TestNode.start(pki, (router) => {
        router.service(InspectService, {
          problems: (_, { requestHeader: headers }) => ({
            messages: responsesPerNode(headers, answer(headers)),
          }),
        });
        const resource = () => ({ spec: { yaml: Buffer.from(encodeConfig(served)) } });
        router.service(ResourceService, { get: () => ({ messages: [{ resource: resource() }] }) });
        router.service(MachineService, {
          etcdRecover: (parts) => Array.fromAsync(parts).then(() => done("upload")),
          async *read() {
            done("read");
            yield { bytes: await Deno.readFile("copy.db") };
          },
          etcdErase: ({ confirm }) => done(confirm ? "erase" : "check"),
          bootstrap: () => done("bootstrap"),
        });
      });
      selector = ["--talosconfig=config"];
      const restore = async (login: typeof pki, ...flags: string[]) => {
        await Deno.writeTextFile("config", testTalosconfig(login, { endpoints: [node.endpoint] }));
        return (await talosctl(
          "restore",
          "own.db",
          "-y",
          "--timeout=20s",
          ...flags,
        )).stderr;
      };
      assert.match(await restore(await testPki()), /If they were wiped, .*sync --new/);
      assert.match(await restore(pki), /may have newer data: 10\.0\.0\.9/);
      served = {
        ...good,
        cluster: { ...good.cluster, etcd: { ...etcdConfig, image: "e:v3.5.9" } },
      };
      assert.match(await restore(pki, "--skip-unreachable"), /10\.0\.0\.1: own\.db requires etcd/);
      assert.deepEqual(calls, []);
      served = good;
      const text = await restore(pki, "--skip-unreachable");
      assert.match(text, /"kubectl delete node w"\n.*10\.0\.0\.9 is not responding/);
      assert.equal(calls.join(), "check,read,upload,erase,bootstrap");
      assert.match(text, /cannot take a snapshot/);
      const [, saved = ""] = /etcd data to "(.*)"/.exec(text)!;
      assert.deepEqual(await Deno.readFile(saved), await Deno.readFile("copy.db"));
    },
  );

  await t.step("Backups fails the trial of a wrong key, and saves only after a trial", async () => {
    const [problem] = await trial(good, { ...settings, s3: { ...s3, secretAccessKey: "wrong" } });
    assert.equal(problem?.code, "config.backupRefused");
    assert.match(problem.detail, /SignatureDoesNotMatch/);
    const before = await keys();
    assert.deepEqual([await trial(base), await codes(), await keys()], [[], [], before]);
    config.pending.set({ changes: [] });
    assert.deepEqual(await codes(), []);
    assert.equal((await keys()).length, before.length + 3);
    assert.equal(backups.newestMs, Date.parse((await newestBackup(good, signal))!.slice(-20)));
  });

  await t.step("Backups reports an outage, which fails no other trial", async () => {
    await minio.stop();
    assert.deepEqual(await trial(good), []);
    assert.match(
      (await backups.saveNow("requested", signal))!.fault!.detail,
      /b\/: tcp connect error: .*refused/,
    );
    assert.deepEqual(await codes(), ["backup.failed"]);
    laterMs = 2 * HOUR_MS;
    assert.deepEqual(await codes(), ["backup.failed", "backup.old"]);
  });
});
