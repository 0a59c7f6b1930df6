/** Lists, decrypts and verifies the backups in a saved bucket. */
import assert from "node:assert/strict";
import { Bucket, listSignedBackups, signingKey } from "$lib/backup/mod.ts";
import { encodeSecrets } from "$lib/config/mod.ts";
import { restoreRevisionIn } from "$lib/etcd/history.ts";
import type { Place } from "../../cmd/talosctl/backup/place.ts";
import { refuseForeign, verify } from "../../cmd/talosctl/backup/verify.ts";
import { sampleFolder, samplePath, sampleText, SAVED_MS, SIGNAL } from "./samples.ts";

/** The content of each object, in base64. Object names aren't valid file names everywhere. */
const OBJECTS: Record<string, string> = JSON.parse(await sampleText("backup/bucket.json"));
const [SCHEDULED = "", REQUESTED = ""] = Object.keys(OBJECTS)
  .flatMap((key) => /^(.+)\.snap\.zst\.age$/.exec(key)?.[1] ?? []);

class SavedBucket extends Bucket {
  constructor() {
    super({ endpoint: "", bucket: "", region: "", accessKeyId: "", secretAccessKey: "" });
  }

  override async *list(): AsyncGenerator<{ key: string; size: number }> {
    for (const [key, text] of Object.entries(OBJECTS)) yield { key, size: atob(text).length };
  }

  override async *read(key: string): AsyncGenerator<Uint8Array> {
    yield Uint8Array.fromBase64(OBJECTS[key] ?? assert.fail(`the bucket has no ${key}`));
  }
}

Deno.test("listSignedBackups() accepts the saved names and their signatures", async () => {
  using bucket = new SavedBucket();
  const { secrets } = await sampleFolder();
  const backups = await listSignedBackups(bucket, signingKey(secrets) ?? "");
  assert.deepEqual(backups.map(({ name, kind, timeMs }) => [name, kind, timeMs]), [
    [REQUESTED, "requested", SAVED_MS + 3_600_000],
    [SCHEDULED, "scheduled", SAVED_MS],
  ]);
});

for (const [kind, name] of Object.entries({ scheduled: SCHEDULED, requested: REQUESTED })) {
  Deno.test(`verify() opens a saved ${kind} backup with its secrets`, async () => {
    using bucket = new SavedBucket();
    const { secrets } = await sampleFolder();
    const place = {
      session: { signal: SIGNAL, out: { note() {} } },
      bucket: async () => bucket,
      secrets: async () => ({ secrets }),
    } as unknown as Place;
    const options = { identity: samplePath("backup/identity.txt"), skipHashCheck: false };
    using backup = await verify(place, name, options);
    await refuseForeign(backup, secrets, { owner: "the cluster folder", allowOtherCas: false });
    assert.equal(backup.secrets && encodeSecrets(backup.secrets), encodeSecrets(secrets));
    const { keys, history } = backup.contents();
    assert.ok(keys.has("talos:v1:verifiedKubelets"));
    assert.equal(restoreRevisionIn(history), 1000);
  });
}
