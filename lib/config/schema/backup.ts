import {
  always,
  bool,
  duration,
  key,
  list,
  object,
  optional,
  scalar,
  text,
  uint32,
  type Value,
} from "./builder.ts";

const s3 = object("BackupBucket", "A bucket on AWS S3 or an S3-compatible server.", {
  endpoint: always(scalar(text), { doc: "The server's URL, without the bucket name." }),
  region: optional(scalar(text), { doc: "The bucket's region.", default: "us-east-1" }),
  bucket: always(scalar(text), { doc: "The bucket name. The bucket must already exist." }),
  prefix: optional(scalar(text), {
    doc: "A path prefix in the bucket. Use a different one for each cluster.",
  }),
  virtualHost: optional(scalar(bool), {
    doc: "Uses virtual-hosted-style requests, with the bucket name in the hostname instead of " +
      "the path.",
    default: "false",
  }),
  accessKeyId: always(scalar(key), {
    doc: "The ID of an access key with permission to list and write objects.",
  }),
  secretAccessKey: always(scalar(key), {
    doc: "The secret access key.",
    secret: true,
    restorable: true,
  }),
});

export const backup = object("BackupConfig", "Backups of etcd and the cluster's secrets.", {
  interval: optional(scalar(duration), { doc: "The time between backups.", default: "1h" }),
  keep: optional(scalar(uint32), {
    doc: "How many scheduled backups to keep. 0 keeps all of them.",
    default: "48",
    keepsZero: true,
  }),
  recipients: always(list(scalar(key)), {
    doc: "The age public keys to encrypt backups to. Any one of the matching private keys can " +
      "decrypt them.",
  }),
  s3: always(s3, { doc: "Where the backups are saved." }),
});

export type BackupConfig = Value<typeof backup>;
