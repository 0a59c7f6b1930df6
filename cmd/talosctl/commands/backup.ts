import { entry, flag, group } from "$lib/cli/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { REPLACE_FLAGS } from "../backup/flags.ts";
import type { Place } from "../backup/place.ts";
import { isStdout, writeOutput } from "../files.ts";
import { TEMPLATE_FLAGS } from "../folder/flags.ts";
import { humanBytes, humanTime } from "../output/format.ts";
import { command, type Session, tableCommand } from "../session.ts";

const BUCKET_FLAGS = {
  ...TEMPLATE_FLAGS,
  bucket: flag.string(
    "bucket URL (s3://NAME/PREFIX); the endpoint and credentials come from AWS_* variables",
    {
      shownFallback: "the bucket in cluster.backup",
    },
  ),
  virtualHost: flag.boolean("use virtual-hosted-style instead of path-style requests for --bucket"),
};

const VERIFY_FLAGS = {
  ...BUCKET_FLAGS,
  identity: flag.string("age identity file that decrypts the backup", { short: "i" }),
  allowOtherCas: flag.boolean("accept a backup that was taken before 'talosctl rotate-ca'"),
  skipHashCheck: flag.boolean("accept a raw copy of the etcd database, which has no checksum"),
};

const args = { usage: "[<backup>|<file>]", min: 0, max: 1 };

async function placeOf(session: Session, flags: Place["flags"]): Promise<Place> {
  return new (await import("../backup/place.ts")).Place(session, flags);
}

async function backupsIn(place: Place) {
  const bucket = await place.bucket();
  return { bucket, all: await (await import("$lib/backup/mod.ts")).listBackups(bucket) };
}

async function complete(session: Session, given: readonly string[]) {
  if (given.length > 0) return [];
  using place = await placeOf(session, session.globals);
  const { all } = await backupsIn(place);
  return all.map(({ name, size }) => ({ value: name, summary: humanBytes(size) }));
}

const now = command({
  summary: "Take a backup now and upload it to the bucket",
  async run(_flags, session: Session) {
    const { backUp } = await import("../backup/hooks.ts");
    const { findControlPlanes } = await import("../nodes/control_planes.ts");
    using place = await placeOf(session, {});
    const client = await place.client();
    const { nodes } = session.given.has("nodes") ? client : await findControlPlanes(client);
    const line = await backUp(client, nodes);
    if (line) return session.out.line(line);
    throw new Error(`Cannot take a backup: cluster.backup is not set on ${nodes.join(", ")}`);
  },
});

const list = tableCommand({
  summary: "List the backups in the bucket, oldest first",
  flags: BUCKET_FLAGS,
  async run(flags, session: Session) {
    const { out } = session;
    using place = await placeOf(session, flags);
    const { bucket, all } = await backupsIn(place);
    if (all.length === 0) return out.note(`no backups found in ${bucket}`);
    const { signedBy } = await import("../backup/choose.ts");
    const { kindOf } = await import("$lib/backup/mod.ts");
    const secrets = (await place.secrets())?.secrets;
    const signed = new Set((await signedBy(bucket, secrets)).map(({ name }) => name));
    const otherwise = secrets ? "no" : "unknown";
    const rows = all.toReversed().map(({ name, timeMs, size }) => [
      name,
      out.encode ? new Date(timeMs).toISOString() : humanTime(timeMs, Date.now()),
      out.encode ? `${size}` : humanBytes(size),
      signed.has(name) ? "yes" : otherwise,
      kindOf(name),
    ]);
    out.table([["NAME", "TAKEN", "SIZE", "SIGNED", "KIND"], ...rows]);
  },
});

const verify = command({
  summary: "Download, decrypt and verify a backup",
  description: `Download, decrypt and verify a backup

Uses the newest backup unless you name one. If you have the cluster folder or a talosconfig, this
also verifies that the backup came from that cluster.

Examples:
  talosctl backup verify --identity backup.key
  talosctl backup verify --identity backup.key --bucket s3://backups/demo --secrets-out secrets.yaml`,
  args,
  flags: {
    ...VERIFY_FLAGS,
    secretsOut: flag.string("write the cluster's secrets, unencrypted, to this new file"),
  },
  async run({ secretsOut: path, ...flags }, session: Session, [wanted = ""]) {
    const { refuseForeign, verify } = await import("../backup/verify.ts");
    if (path && !isStdout(path) && await statIfPresent(path)) {
      throw new Error(`Cannot write "${path}": it already exists; choose another file name`);
    }
    using place = await placeOf(session, flags);
    using backup = await verify(place, wanted, flags);
    const intact = `${backup.name} is intact (revision ${backup.revision})`;
    // A plain snapshot needs no node.
    const own = backup.secrets || await place.folder() ? await place.secrets() : undefined;
    if (own) await refuseForeign(backup, own.secrets, { ...flags, owner: own.owner });
    if (!backup.secrets) {
      session.out.note(
        "cannot verify where this snapshot came from because plain snapshots are not signed",
      );
    } else if (!own) {
      session.out.note(
        "warning: cannot verify where this backup came from without the cluster's secrets. " +
          "Anyone with write access to the bucket could have created it. " +
          'If you have the cluster folder, run the command there with "--folder ."',
      );
    }
    if (!path) {
      return session.out.line(
        own && backup.secrets ? `${intact} and was taken by this cluster` : intact,
      );
    }
    if (!backup.secrets) {
      throw new Error(
        `Cannot write "${path}": a plain snapshot does not include the cluster's secrets`,
      );
    }
    const { encodeSecrets } = await import("$lib/config/mod.ts");
    await writeOutput(session, path, encodeSecrets(backup.secrets));
    session.out.note(`${intact}; wrote its secrets to "${path}"`);
  },
  complete,
});

const restore = command({
  summary: "Restore the cluster from a backup or an etcd snapshot",
  description: `Restore the cluster from a backup or an etcd snapshot

Uses the newest backup unless you name another one, or a file from 'talosctl etcd snapshot FILE'.

The command first checks the backup and the control plane nodes, saves a copy of their current
data, and reports what the backup is missing. It then replaces the etcd data on every control plane
node. Nothing else is erased.

If a control plane node survived, use 'talosctl etcd recover' instead to keep its newer data.

Examples:
  talosctl backup restore --identity backup.key
  talosctl backup restore etcd.db --force`,
  args,
  flags: {
    ...VERIFY_FLAGS,
    force: flag.boolean(
      "restore even if etcd has quorum, losing all changes made since the backup",
    ),
    skipUnreachable: flag.boolean("leave out control plane nodes that don't respond"),
    ...REPLACE_FLAGS,
  },
  async run(flags, session: Session, [wanted = ""]) {
    using place = await placeOf(session, flags);
    // A wrong selector has to fail before the download. The client does not connect yet.
    await place.client();
    const { verify } = await import("../backup/verify.ts");
    using backup = await verify(place, wanted, { ...flags, changesNodes: true });
    const { restoreBackup } = await import("../backup/restore.ts");
    session.out.line(session.out.withCluster(await restoreBackup(place, backup, flags)));
  },
  complete,
});

export const backupCommand = group<Session>({
  children: Object.entries({ list, now, restore, verify }).map(([name, one]) => entry([name], one)),
});
