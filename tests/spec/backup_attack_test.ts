/** Backups against someone who can write to the bucket, and against an operator. */
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { zstdCompressSync } from "node:zlib";
import { Encrypter } from "age-encryption";
import {
  type BackupKind,
  backupName,
  Bucket,
  listBackups,
  signatureSuffix,
  signingKey,
  SUFFIX,
  withStatement,
} from "$lib/backup/mod.ts";
import { createSecrets, encodeSecrets } from "$lib/config/mod.ts";
import { snapshot, writeKey } from "$lib/etcd/mod.ts";
import { TestEtcd, testsWith } from "$lib/etcd/testing.ts";
import { runJob } from "../../cmd/backup/main.ts";
import { installCondaTools } from "../../mkimage/conda.ts";
import { ageKey, Minio } from "../support/minio.ts";
import { Home } from "./spec.ts";

const HOUR_MS = 3_600_000;
const FOLDER = "00000000000000aa/";
const test = testsWith("etcd", ...await installCondaTools() ? ["conda-forge"] : []);

const nameAt = (hours: number) => backupName(FOLDER, "demo", Date.now() + hours * HOUR_MS);

test("backups in a bucket to which others can write", async (t) => {
  await using home = await Home.make();
  await using etcd = await TestEtcd.make();
  const member = await etcd.start({ name: "a" });
  await using minio = await new Minio(home.path).start();
  await etcd.healthy(member);
  const secrets = await createSecrets({ now: new Date() });
  const foreign = await createSecrets({ now: new Date() });
  const key = signingKey(secrets)!;
  const recipient = await ageKey("key");
  const age = new Encrypter();
  age.addRecipient(recipient);
  using bucket = new Bucket(minio.s3);
  using client = etcd.client(member);

  const save = async (kind: BackupKind) => {
    const target = { endpoints: [member.clientUrl], ca: etcd.ca.crt, client: etcd.leaf };
    const result = await runJob({
      settings: { interval: HOUR_MS, keep: 3, recipients: [recipient], s3: minio.s3 },
      http: {},
      folder: FOLDER,
      signingKey: key,
      testsWrite: false,
      source: { kind, clusterName: "demo", etcd: target, secrets: encodeSecrets(secrets) },
    }, () => {});
    assert.equal(result.fault, undefined);
    return result.newest!.name;
  };
  const names = async () => (await listBackups(bucket)).map(({ name }) => name);
  const keys = () => Array.fromAsync(bucket.list(), ({ key }) => key);
  const read = async (key: string) => Buffer.concat(await Array.fromAsync(bucket.read(key)));
  const clear = async () => {
    for (const key of await keys()) await bucket.remove(key);
  };
  const plant = async (name: string, signer: string, kind: BackupKind = "scheduled") => {
    const suffixes = [SUFFIX.snapshot, SUFFIX.secrets, signatureSuffix(signer, name, kind)];
    for (const suffix of suffixes) await bucket.write(name + suffix, []);
    return name;
  };
  /** The flags that select the cluster in the current step. */
  let selector: string[] = [];
  const talosctl = (...args: string[]) =>
    home.run(["backup", ...args, ...selector, "--bucket", "s3://backups"], minio.env);
  const refused = async (reason: RegExp, ...args: string[]) => {
    const { code, stderr } = await talosctl(...args, "-i", "key");
    assert.match(stderr, reason);
    assert.equal(code, 1);
  };

  await t.step("runJob() keeps all backups, however many an operator requests", async () => {
    const scheduled = [await plant(nameAt(-1.5), key), await plant(nameAt(-9), key)];
    const requested = [];
    for (let i = 0; i < 4; i++) requested.push(await save("requested"));
    assert.deepEqual((await names()).sort(), [...scheduled, ...requested].sort());
    // The requests neither delay the next scheduled backup, nor count when it prunes.
    const next = await save("scheduled");
    assert.deepEqual((await names()).sort(), [...scheduled, ...requested, next].sort());
  });

  /** Plants scheduled backups, so that the next one prunes those that are older than 2.5 hours. */
  const fillSchedule = async () => [await plant(nameAt(-1.5), key), await plant(nameAt(-2.5), key)];
  const nameOf = (label: string, hours: number) => nameAt(hours).replace("demo", label);

  await t.step("runJob() never prunes a backup that a user requested", async () => {
    await clear();
    const kept = [
      ...await fillSchedule(),
      await plant(nameOf("requested/demo-346a5b79", -500), key, "requested"),
      await plant(nameOf("demo-now-346a5b79", -500), key, "requested"),
    ];
    await plant(nameAt(-4), key);
    const next = await save("scheduled");
    assert.deepEqual((await names()).sort(), [...kept, next].sort());
    assert.equal((await keys()).length, 3 * (kept.length + 1));
  });

  await t.step("runJob() keeps the last five backups of sync, and all recent ones", async () => {
    for (const [hours, count] of [[100, 5], [0.1, 7]] as const) {
      await clear();
      const scheduled = await fillSchedule();
      const taken = [];
      for (let i = 1; i <= 7; i++) {
        taken.push(await plant(nameOf("sync/a", -i * hours), key, "sync"));
      }
      const next = await save("scheduled");
      const kept = [...scheduled, ...taken.slice(0, count), next];
      assert.deepEqual((await names()).sort(), kept.sort());
    }
  });

  await t.step(
    "runJob() saves extra backups under names that older nodes don't prune",
    async () => {
      await clear();
      const pruned = /^[0-9a-f]{16}\/[\w.-]+-\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ\./;
      for (const kind of ["requested", "sync"] as const) {
        const name = await save(kind);
        assert.match((await talosctl("list")).stdout, new RegExp(`^${name} .* ${kind}$`, "m"));
        assert.match((await talosctl("verify", name, "-i", "key")).stdout, /is intact/);
      }
      assert.deepEqual((await keys()).filter((key) => pruned.test(key)), []);
    },
  );

  await t.step("runJob() neither waits for planted backups, nor counts them", async () => {
    await clear();
    const real = [await plant(nameAt(-5), key), await plant(nameAt(-6), key)];
    const planted = [];
    for (const hours of [0.05, -0.1, -0.2, -0.3, 99]) {
      planted.push(await plant(nameAt(hours), signingKey(foreign)!));
    }
    // The signature of one name is worth nothing under another.
    await bucket.write(planted[1] + signatureSuffix(key, real[0]!, "scheduled"), []);
    const next = await save("scheduled");
    assert.deepEqual((await names()).sort(), [...real, ...planted, next].sort());
  });

  await clear();
  await writeKey(client, "/registry/configmaps/default/kube-root-ca.crt", secrets.kubernetesCa.crt);
  const real = await save("scheduled");
  const realSnapshot = await read(real + SUFFIX.snapshot);
  await writeKey(client, "/registry/clusterrolebindings/attacker", "cluster-admin");
  const hostile = Buffer.concat(await Array.fromAsync(snapshot(client)));
  const newer = nameAt(0.05);
  const forge = async (name: string, secretsText?: string) => {
    await bucket.write(name + SUFFIX.snapshot, [await age.encrypt(zstdCompressSync(hostile))]);
    if (secretsText) await bucket.write(name + SUFFIX.secrets, [await age.encrypt(secretsText)]);
  };

  await t.step("backup verify says when it cannot tell who made a backup", async () => {
    const { code, stdout, stderr } = await talosctl("verify", "-i", "key");
    assert.match(stderr, /cannot verify where this backup came from/);
    assert.doesNotMatch(stdout, /taken by this cluster/);
    assert.equal(code, 0);
    assert.match((await talosctl("list")).stdout, /kB +unknown +scheduled\n$/);
  });

  const nodes = [{ host: "a", ip: "127.0.0.1", role: "control-plane" }];
  const file = { clusterName: "a", clusterEndpoint: "https://127.0.0.1:6443", nodes };
  await Deno.writeTextFile("topf.yaml", JSON.stringify({ ...file, kubernetesVersion: "1.37.3" }));
  await Deno.writeTextFile("secrets.yaml", encodeSecrets(secrets));
  selector = ["--folder", "."];

  await t.step("backup restore refuses a replaced snapshot, with any flag", async () => {
    await forge(real);
    await refused(/its snapshot was replaced/, "verify");
    await refused(/its snapshot was replaced/, "restore", "--allow-other-cas");
    await bucket.write(real + SUFFIX.snapshot, [realSnapshot]);
  });

  await t.step("backup verify refuses an older backup under a newer name", async () => {
    for (const key of await keys()) await bucket.write(key.replace(real, newer), [await read(key)]);
    await refused(new RegExp(`it is a copy of ${real}`), "verify", newer);
    const download = newer.replace(FOLDER, "");
    for (const suffix of [SUFFIX.snapshot, SUFFIX.secrets]) {
      await Deno.writeFile(download + suffix, await read(newer + suffix));
    }
    await refused(/it is a copy of/, "verify", download + SUFFIX.snapshot);
  });

  await t.step("backup verify refuses a backup whose files are both forged", async () => {
    const sha256 = createHash("sha256").update(hostile).digest("hex");
    const statement = { name: newer, size: hostile.length, sha256 };
    await forge(newer, withStatement(encodeSecrets(foreign), statement));
    await refused(/or has been forged/, "verify", newer, "--allow-other-cas");
    await refused(/or has been forged/, "verify", newer, "--secrets-out", "out.yaml");
  });

  await t.step("backup verify takes the newest backup that the cluster has signed", async () => {
    await plant(nameAt(99), signingKey(foreign)!);
    const { stdout, stderr } = await talosctl("verify", "-i", "key");
    assert.match(stdout, new RegExp(`^${real} is intact.* and was taken by this cluster`));
    assert.match(stderr, /ignoring .* and 1 more \(newer, but not signed by this cluster/);
    assert.match((await talosctl("list")).stdout, /SIGNED +KIND\n.* yes .*\n.* no .*\n.* no .*\n$/);
  });

  await t.step("backup verify and restore refuse a backup that is not signed", async () => {
    await clear();
    await forge(nameAt(-1), encodeSecrets(secrets));
    await refused(/it is not signed/, "verify");
    await refused(/it is not signed/, "restore", "--allow-other-cas");
  });
});
