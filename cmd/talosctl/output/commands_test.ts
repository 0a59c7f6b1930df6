import assert from "node:assert/strict";
import { commandFor, messageFor, type NamedCluster } from "./commands.ts";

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

Deno.test("messageFor() changes only quoted commands, and no line of a diff", () => {
  const rest = `, use a newer talosctl or kubectl here\n+  command: "kubectl apply"`;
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
