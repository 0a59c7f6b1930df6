import assert from "node:assert/strict";
import type { DatabaseContents } from "$lib/etcd/mod.ts";
import { lossLines } from "./losses.ts";

/** Returns a database from the revisions of its keys, which are relative to `/registry/`. */
function database(objects: Record<string, number>, restoredAt = 0): DatabaseContents {
  const keys = Object.entries(objects).map(([key, at]) =>
    [`/registry/${key}`, BigInt(at)] as const
  );
  const history = restoredAt ? [["talos:v1:history/restore", `1 ${restoredAt}`] as const] : [];
  const revision = BigInt(Math.max(...Object.values(objects)));
  return { revision, keys: new Map(keys), history: new Map(history) };
}

const BACKUP = { "secrets/a/kept": 1, "minions/w": 2, "clusterrolebindings/admin": 3 };

Deno.test("lossLines() names the objects that a restore loses, sets back and brings back", () => {
  const created = Object.fromEntries([1, 2, 3, 4].map((n) => [`configmaps/a/c${n}`, 10 + n]));
  const member = database({
    "secrets/a/kept": 1,
    "secrets/kube-system/bootstrap-token-abcdef": 19,
    "minions/w": 20,
    "leases/kube-node-lease/w": 21,
    "example.com/widgets/a/\x1b[2J": 22,
    "services/specs/a/web": 23,
    ...created,
  });
  const lines = lossLines(member, database(BACKUP));
  assert.ok(!lines.join().includes("\x1b"));
  assert.deepEqual(lines.toSpliced(2, 1), [
    "has newer data (20 more writes)",
    "  lost: configmaps a/c1, a/c2, a/c3 and 1 more",
    "  lost: services a/web",
    "  reverted: nodes w",
    "  recreated: clusterrolebindings admin",
  ]);
});

Deno.test("lossLines() says nothing about a member that is not newer than the backup", () => {
  assert.deepEqual(lossLines(database(BACKUP), database(BACKUP)), []);
  assert.deepEqual(lossLines(database({ "secrets/a/deleted": 2 }), database(BACKUP)), []);
});

Deno.test("lossLines() compares the objects of a member from before an earlier restore", () => {
  const backup = database({ ...BACKUP, "secrets/a/new": 1_001 }, 1_000);
  assert.deepEqual(lossLines(database(BACKUP), backup), []);
  const member = database({ ...BACKUP, "secrets/a/dropped": 4 });
  assert.deepEqual(lossLines(member, backup).slice(1), ["  lost: secrets a/dropped"]);
});
