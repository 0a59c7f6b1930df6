import { formatDuration } from "$lib/text/mod.ts";
import { type Rule, violation } from "../finding.ts";
import { isControlPlane } from "../schema/document.ts";

const PATH = ["cluster", "backup"];

/** The pattern of each text in `s3`, and its description. */
const S3 = {
  endpoint: [/^https?:\/\/[^\s@?#]+$/, "a URL without credentials, such as https://s3.example.com"],
  region: [/^[\w.-]*$/, "a name such as us-east-1"],
  bucket: [/^\w[\w.-]*$/, "just the bucket name, such as backups"],
  prefix: [/^\/?(\w[\w.=-]*(\/|$))*$/, "a path that contains only letters, digits and . _ = -"],
  accessKeyId: [/^[!-~]+$/, "set, without spaces"],
  secretAccessKey: [/./, "set"],
} as const;

export const backup: Rule = {
  level: "error",
  requirements: {
    "cluster.backup.interval": "At least 1m.",
    "cluster.backup.recipients": "At least one key that starts with `age1`.",
    ...Object.fromEntries(
      Object.entries(S3).map(([key, [, text]]) => [`cluster.backup.s3.${key}`, `Must be ${text}.`]),
    ),
  },
  *check({ cluster: { backup } }) {
    if (!backup) return;
    const { interval = Infinity, recipients, s3 } = backup;
    if (interval < 60_000) {
      yield violation(
        [...PATH, "interval"],
        `must be at least 1m, not ${formatDuration(interval)}`,
      );
    }
    // The value is not shown, because it may be the private key.
    if (recipients.length === 0 || !recipients.every((one) => /^age1[a-z0-9]{58,}$/.test(one))) {
      const what = 'must list age public keys ("age1..."); to print one, run "age-keygen -y FILE"';
      yield violation([...PATH, "recipients"], what);
    }
    for (const [key, [pattern, text]] of Object.entries(S3)) {
      const value = s3[key as keyof typeof S3] ?? "";
      if (pattern.test(value) && (key !== "endpoint" || URL.canParse(value))) continue;
      const shown = /[@?]/.test(value) || key.includes("Key") ? "" : `, not "${value}"`;
      yield violation([...PATH, "s3", key], `must be ${text}${shown}`);
    }
  },
};

export const workerBackup: Rule = {
  level: "warning",
  requirements: { "cluster.backup": "Only on control plane nodes." },
  *check(config) {
    if (!config.cluster.backup || isControlPlane(config)) return;
    yield violation(
      PATH,
      "has no effect on a worker; give the access key only to control plane nodes",
    );
  },
};
