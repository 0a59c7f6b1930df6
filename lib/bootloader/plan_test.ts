import assert from "node:assert/strict";
import {
  bootOrder,
  encodeFailure,
  entryOf,
  onTrial,
  planConfirm,
  planInstall,
  planRollback,
  planStart,
  planUpgrade,
  type SlotEntry,
  SlotError,
} from "./mod.ts";

const OLD: SlotEntry = { slot: "a", generation: 4, version: "v1", options: ["quiet"] };
const NEW: SlotEntry = { slot: "b", generation: 5, version: "v2", options: ["quiet"] };
const RELEASE = { version: "v3", options: ["panic=10"] };

const describe = (steps: ReturnType<typeof planUpgrade>) =>
  steps.map((step) => {
    if (step.kind === "rename") return `rename ${step.from} ${step.to}`;
    return step.kind === "publish" || step.kind === "program"
      ? `${step.kind} ${step.temporary} ${step.path}`
      : `${step.kind} ${step.path}`;
  });

Deno.test("planUpgrade() writes the program first, the entry last, and never touches the running slot", () => {
  const layers = [{ name: "i915", source: "/ext-i915.raw", sizeBytes: 4096 }];
  const steps = planUpgrade([OLD, NEW], "a", { ...RELEASE, layers });
  assert.deepEqual(describe(steps), [
    "program /EFI/slots/new.efi /EFI/slots/b.efi",
    "remove /loader/entries/slot-b.conf",
    "remove /EFI/slots/b.efi.extra.d",
    "publish /EFI/slots/new.efi /EFI/slots/b.efi",
    "copy /EFI/slots/b.efi.extra.d/i915.raw",
    "write /EFI/slots/b.efi.extra.d/i915.head",
    "write /loader/entries/slot-b+1.conf",
  ]);
  const last = steps.at(-1);
  assert.match(last?.kind === "write" ? last.text : "", /^version 6$/m);
  assert.ok(!describe(steps).some((step) => /\ba\.efi|slot-a/.test(step)));
});

Deno.test("planUpgrade() removes every entry of its slot, including a failed one", () => {
  const failed: SlotEntry = { ...NEW, triesLeft: 0, triesDone: 1 };
  const steps = describe(planUpgrade([OLD, failed, NEW], "a", RELEASE));
  assert.ok(steps.includes("remove /loader/entries/slot-b+0-1.conf"));
  assert.ok(steps.includes("remove /loader/entries/slot-b.conf"));
});

Deno.test("planInstall() installs the first release into slot A, already confirmed", () => {
  assert.deepEqual(describe(planInstall(RELEASE)), [
    "program /EFI/slots/new.efi /EFI/slots/a.efi",
    "publish /EFI/slots/new.efi /EFI/slots/a.efi",
    "write /loader/entries/slot-a.conf",
  ]);
});

Deno.test("planRollback() gives the other release the highest generation and changes nothing else", () => {
  const [step, ...more] = planRollback([OLD, NEW], "b");
  assert.deepEqual(more, []);
  assert.deepEqual(step, {
    kind: "write",
    path: "/loader/entries/slot-a.conf",
    text: "title v1 (slot A)\nsort-key node\nversion 6\nefi /EFI/slots/a.efi\noptions quiet\n",
  });
});

Deno.test("planRollback() throws when there is no other release or it failed to boot", () => {
  const expected = /^Cannot roll back: slot B is empty/;
  assert.throws(() => planRollback([OLD], "a"), (error: Error) => {
    return error instanceof SlotError && expected.test(error.message);
  });
  const failed = { ...NEW, triesLeft: 0, triesDone: 1 };
  assert.throws(() => planRollback([OLD, failed], "a"), /v2 in slot B: it failed to come up/);
});

Deno.test("planConfirm() removes the boot counter from the running release's entry, if it has one", () => {
  const tried = { ...NEW, triesLeft: 0, triesDone: 1 };
  assert.deepEqual(planConfirm([OLD, tried], "b"), [{
    kind: "rename",
    from: "/loader/entries/slot-b+0-1.conf",
    to: "/loader/entries/slot-b.conf",
  }]);
  assert.deepEqual(planConfirm([OLD, NEW], "b"), []);
  assert.deepEqual([onTrial([OLD, tried], "b"), onTrial([OLD, tried], "a")], [true, false]);
});

Deno.test("bootOrder() puts releases without remaining attempts last", () => {
  const spent = { ...NEW, triesLeft: 0, triesDone: 1 };
  const fresh = { ...NEW, triesLeft: 1 };
  assert.deepEqual(bootOrder([OLD, spent]), [OLD, spent]);
  assert.deepEqual(bootOrder([OLD, fresh]), [fresh, OLD]);
  assert.equal(entryOf([OLD, spent, NEW], "b"), NEW);
});

Deno.test("planStart() starts a release three times, then the other one once, then stops restarting", () => {
  const plans = [1, 2, 3, 4, 5].map((number) => planStart(number, number === 4 ? "b" : "a"));
  assert.deepEqual(plans, [
    { kind: "start" },
    { kind: "start" },
    { kind: "start", nextSlot: "b" },
    { kind: "start" },
    { kind: "stay" },
  ]);
});

Deno.test("planStart() stops restarting when the number of starts is out of range", () => {
  assert.deepEqual(planStart(255, "a"), { kind: "stay" });
});

Deno.test("encodeFailure() returns one line without the secrets that URLs can contain", () => {
  const encoded = (text: string) => new TextDecoder().decode(encodeFailure(text));
  assert.equal(encoded('no image "me:pw@a.test/b:v1"'), 'no image "a.test/b:v1"');
  const cases = [
    [
      'Cannot fetch "http://u:p@ss@host:80/a/b?token=c(d)e": 404',
      'Cannot fetch "http://host:80": 404',
    ],
    ["for url (https://[::1]/?t=1): refused\n  again", "for url (https://[::1]): refused again"],
    ["https://10.0.0.5:2379: no response", "https://10.0.0.5:2379: no response"],
    ["https://host?t=1, registry/installer:v2", "https://host, registry/installer:v2"],
  ];
  for (const [text, expected] of cases) assert.equal(encoded(text!), expected);
});

Deno.test("encodeFailure() limits the size and keeps whole characters", () => {
  const text = new TextDecoder("utf-8", { fatal: true }).decode(
    encodeFailure(`x${"é".repeat(900)}`),
  );
  assert.equal(text, `x${"é".repeat(299)}`);
});

Deno.test("encodeFailure() takes linear time for a long word", () => {
  const started = performance.now();
  encodeFailure("a".repeat(200_000));
  assert.ok(performance.now() - started < 5_000);
});
