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

const s3 = object("BackupBucket", "A bucket of AWS or of another S3 server.", {
  endpoint: always(scalar(text), { doc: "The URL of the server, without the bucket." }),
  region: optional(scalar(text), { doc: "The region of the bucket.", default: "us-east-1" }),
  bucket: always(scalar(text), { doc: "The name of the bucket. It must exist." }),
  prefix: optional(scalar(text), { doc: "A folder in the bucket. Give each cluster its own." }),
  virtualHost: optional(scalar(bool), {
    doc: "Names the bucket in the host name of requests instead of their path.",
    default: "false",
  }),
  accessKeyId: always(scalar(key), { doc: "The ID of a key that may list and write objects." }),
  secretAccessKey: always(scalar(key), { doc: "Its secret.", secret: true, restorable: true }),
});

export const backup = object("BackupConfig", "Backups of etcd and of the secrets.", {
  interval: optional(scalar(duration), { doc: "The time between two backups.", default: "1h" }),
  keep: optional(scalar(uint32), {
    doc: "How many scheduled backups to keep. 0 keeps all.",
    default: "48",
    keepsZero: true,
  }),
  recipients: always(list(scalar(key)), {
    doc: "Public keys of age. Each of their private keys decrypts the backups.",
  }),
  s3: always(s3, { doc: "Where the backups are saved." }),
});

export type BackupConfig = Value<typeof backup>;
