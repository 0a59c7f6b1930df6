import assert from "node:assert/strict";
import { quoted } from "$lib/text/mod.ts";
import { commandFor, messageFor, type NamedCluster } from "./commands.ts";
import { diagnosisLines } from "./diagnosis.ts";

const CONTEXT = { context: "a", endpoints: ["e1", "e2"], kubectlFlags: ["--context", "k"] };
const FOLDER = { folder: "/my folder", endpoints: ["e1"] };
const BLANK = { maintenanceNode: "n" };

Deno.test("commandFor() adds the flags that each kind of command accepts", () => {
  const cases: [NamedCluster, string, string][] = [
    [CONTEXT, "talosctl -n n reboot", "talosctl --context a --endpoints e1,e2 -n n reboot"],
    [CONTEXT, "talosctl sync --new a", "talosctl --folder FOLDER sync --new a"],
    [FOLDER, "talosctl sync --new a", "talosctl --folder '/my folder' sync --new a"],
    [FOLDER, "talosctl why", "talosctl --folder '/my folder' --endpoints e1 why"],
    [FOLDER, "kubectl get pods", "kubectl --context CONTEXT get pods"],
    [CONTEXT, "kubectl a && kubectl b", "kubectl --context k a && kubectl --context k b"],
    [BLANK, "talosctl get disks", "talosctl --insecure -n n get disks"],
    [BLANK, "talosctl -n m disks", "talosctl --insecure -n m disks"],
  ];
  for (const [cluster, line, wanted] of cases) assert.equal(commandFor(cluster, line), wanted);
});

Deno.test("commandFor() keeps commands that select a cluster already, or need none", () => {
  for (const line of ["talosctl --context b why", "talosctl disks --insecure", "talosctl gen ca"]) {
    assert.equal(commandFor(CONTEXT, line), line);
  }
});

Deno.test("messageFor() changes only quoted commands", () => {
  const rest = `, use a newer talosctl or kubectl here`;
  assert.equal(
    messageFor({ folder: "/a b" }, `the node's log is in 'talosctl logs a'${rest}`),
    `the node's log is in "talosctl --folder '/a b' logs a"${rest}`,
  );
});

Deno.test("messageFor() does not complete a command in quoted text from a pod or a worker", () => {
  const quotation = `the pod says “run "talosctl reset" now”`;
  assert.equal(
    messageFor({ context: "a" }, `${quotation}; see "talosctl why"`),
    `${quotation}; see "talosctl --context a why"`,
  );
});

Deno.test("messageFor() keeps all lines of a diff, but completes a command in a list item", () => {
  const diff = 'diff: @@ -1,2 +1,2 @@\n   a: "kubectl get"\n-  b: "kubectl a"\n+  b: "kubectl b"';
  assert.equal(
    messageFor({ context: "a" }, `${diff}\nnot replaced:\n - use "talosctl edit mc"`),
    `${diff}\nnot replaced:\n - use "talosctl --context a edit mc"`,
  );
});

Deno.test("commandFor() does not let a command erase the default node", () => {
  for (const words of ["reset --reboot", "etcd leave"]) {
    const complete = (line: string) => commandFor({ context: "a" }, `talosctl ${line}`);
    assert.equal(complete(words), `talosctl --context a -n ADDRESS ${words}`);
    assert.equal(complete(`-n w1 ${words}`), `talosctl --context a -n w1 ${words}`);
  }
});

function diagnosisText(detail: string, remedy: string): string {
  const finding = { code: "disk.full", subject: "", summary: "", detail, nodes: [] };
  const state = { confirmed: true, minor: false, causeKnown: true };
  const cause = { ...finding, ...state, remedy, consequences: [], changes: [] };
  return diagnosisLines({ nodes: [], causes: [cause] }).join("\n");
}

Deno.test("messageFor() completes our commands in a wrapped diagnosis, but not a pod's", () => {
  const completed = (detail: string) =>
    messageFor({ context: "a" }, diagnosisText(detail, '"talosctl why"'))
      .match(/(?<=talosctl --context a )[\w ]+/g);
  for (let words = 0; words < 40; words++) {
    const detail = `${"word ".repeat(words)}see "talosctl logs etcd" for more`;
    assert.deepEqual(completed(quoted(detail)), ["why"], detail);
    assert.deepEqual(completed(detail), ["logs etcd", "why"], detail);
  }
});

Deno.test("diagnosisLines() keeps a command intact when its path has quotes and spaces", () => {
  const folder = `/a "b"  c's/${"long name ".repeat(8)}`;
  const remedy = messageFor({ folder }, 'run "talosctl reboot"');
  assert.ok(diagnosisText("", remedy).includes(remedy.slice("run ".length)));
});
