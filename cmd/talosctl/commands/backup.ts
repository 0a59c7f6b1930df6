import { entry, flag, group } from "$lib/cli/mod.ts";
import type { Place } from "../backup/place.ts";
import { isStdout, statIfPresent, writeOutput } from "../files.ts";
import { FOLDER_FLAGS } from "../folder/flags.ts";
import { humanBytes, humanTime } from "../output/format.ts";
import { command, type Session, tableCommand } from "../session.ts";

const BUCKET_FLAGS = {
  ...FOLDER_FLAGS,
  bucket: flag.string("s3://NAME/PREFIX, with the server and the key in the AWS_* variables", {
    shownFallback: "that of cluster.backup",
  }),
  virtualHost: flag.boolean("name the --bucket in the host name of requests, not in their path"),
};

const VERIFY_FLAGS = {
  ...BUCKET_FLAGS,
  identity: flag.string("the file with the private key of age", { short: "i" }),
  allowOtherCas: flag.boolean("accept a backup from before 'talosctl rotate-ca'"),
  skipHashCheck: flag.boolean("accept a copy of the database of etcd, which has no checksum"),
};

const args = { usage: "[<backup>|<file>]", min: 0, max: 1 };

async function placeOf(session: Session, flags: Place["flags"]): Promise<Place> {
  return new (await import("../backup/place.ts")).Place(session, flags);
}

async function backupsIn(session: Session, flags: Place["flags"]) {
  using place = await placeOf(session, flags);
  const bucket = await place.bucket();
  return { bucket, all: await (await import("$lib/backup/mod.ts")).listBackups(bucket) };
}

async function complete(session: Session, given: readonly string[]) {
  if (given.length > 0) return [];
  const { all } = await backupsIn(session, { folder: "", ...session.globals });
  return all.map(({ name, size }) => ({ value: name, summary: humanBytes(size) }));
}

const now = command({
  summary: "Save a backup to the bucket now",
  flags: FOLDER_FLAGS,
  async run(flags, session: Session) {
    const { backUp } = await import("../backup/hooks.ts");
    const { findControlPlanes } = await import("../backup/restore.ts");
    using place = await placeOf(session, flags);
    const client = await place.client();
    const { nodes } = session.given.has("nodes") ? client : await findControlPlanes(client);
    const line = await backUp(client, nodes);
    if (line) return session.out.line(line);
    throw new Error(`Cannot save a backup: cluster.backup is not set on ${nodes.join(", ")}`);
  },
});

const list = tableCommand({
  summary: "List the backups in the bucket, the newest last",
  flags: BUCKET_FLAGS,
  async run(flags, session: Session) {
    const { out } = session;
    const { bucket, all } = await backupsIn(session, flags);
    if (all.length === 0) return out.note(`${bucket} has no backup`);
    const rows = all.toReversed().map(({ name, timeMs, size }) =>
      out.encode
        ? [name, new Date(timeMs).toISOString(), `${size}`]
        : [name, humanTime(timeMs, Date.now()), humanBytes(size)]
    );
    out.table([["NAME", "TAKEN", "SIZE"], ...rows]);
  },
});

const verify = command({
  summary: "Download, decrypt and check a backup",
  description:
    `Download, decrypt and check a backup, by default the newest. In the folder of a cluster,
also check that it belongs to that cluster.

  talosctl backup verify --identity backup.key
  talosctl backup verify --identity backup.key --bucket s3://backups/demo --secrets-out secrets.yaml`,
  args,
  flags: {
    ...VERIFY_FLAGS,
    secretsOut: flag.string("write the secrets of the cluster, unencrypted, to this new file"),
  },
  async run({ secretsOut: path, ...flags }, session: Session, [wanted = ""]) {
    const { refuseForeign, verify } = await import("../backup/verify.ts");
    if (path && !isStdout(path) && await statIfPresent(session.host.files, path)) {
      throw new Error(`Cannot write "${path}": it already exists; name a new file`);
    }
    using place = await placeOf(session, flags);
    using backup = await verify(place, wanted, flags);
    const intact = `${backup.name} is intact, with revision ${backup.revision}`;
    if (!path) {
      const own = (await place.folder())?.secrets;
      if (own) await refuseForeign(backup, own, { ...flags, owner: "the folder" });
      return session.out.line(intact);
    }
    if (!backup.secrets) throw new Error(`Cannot write "${path}": a plain snapshot has no secrets`);
    const { encodeSecrets } = await import("$lib/config/mod.ts");
    await writeOutput(session, path, encodeSecrets(backup.secrets));
    session.out.note(`${intact}; its secrets are in "${path}"`);
  },
  complete,
});

const restore = command({
  summary: "Restore the cluster from a backup or a snapshot",
  description:
    `Restore the cluster from a backup, by default the newest, or from a file of 'talosctl etcd snapshot'.
It checks the backup and all control planes, and saves the data that they still have. Only then it
replaces the data of etcd on all of them, and restarts the kubelets. It erases nothing else.

  talosctl backup restore --identity backup.key
  talosctl backup restore etcd.db --force`,
  args,
  flags: {
    ...VERIFY_FLAGS,
    force: flag.boolean("restore although etcd has a quorum, and lose all later changes"),
    yes: flag.boolean("do not ask before data is replaced", { short: "y" }),
    skipUnreachable: flag.boolean("restore without the control planes that do not answer"),
    saveDir: flag.string("where the present data is saved", { shownFallback: "~/.talos/etcd" }),
    timeout: flag.duration("how long to wait for each step", { fallback: 15 * 60_000 }),
  },
  async run(flags, session: Session, [wanted = ""]) {
    using place = await placeOf(session, flags);
    using backup = await (await import("../backup/verify.ts")).verify(place, wanted, flags);
    await (await import("../backup/restore.ts")).restore(place, backup, flags);
    session.out.line(`the cluster is restored from ${backup.name}`);
  },
  complete,
});

export const backupCommand = group<Session>({
  children: Object.entries({ list, now, restore, verify }).map(([name, one]) => entry([name], one)),
});
