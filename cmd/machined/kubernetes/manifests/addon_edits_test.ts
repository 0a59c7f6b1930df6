import assert from "node:assert/strict";
import { adviceText } from "$lib/problems/mod.ts";
import { findEdit } from "./addon_edits.ts";

const EDITED = "2026-01-01T00:00:00Z";

function remedy(pod: object, manager = "kubectl-edit", ageMs = 60_000): string | undefined {
  const metadata = { name: "kube-proxy", managedFields: [{ manager, time: EDITED }] };
  const daemonSet = (more: object) => {
    const spec = { template: { spec: { containers: [{ image: "a" }], ...more } } };
    return { apiVersion: "apps/v1", kind: "DaemonSet", metadata, spec };
  };
  const edit = findEdit(
    [{ wanted: daemonSet({}), actual: daemonSet(pod) }],
    Date.parse(EDITED) + ageMs - 86_400_000,
  );
  return edit && `${edit.description}; ${adviceText(edit.remedy)}`;
}

Deno.test("findEdit() blames a recent edit of a user, but no default, old edit or other node", () => {
  const image = { containers: [{ image: "b" }] };
  assert.match(remedy(image) ?? "", /rollout undo daemonset\/kube-proxy"$/);
  assert.ok(remedy({ nodeSelector: { zone: "a" } }));
  assert.equal(remedy({ dnsPolicy: "ClusterFirst" }), undefined);
  assert.equal(remedy(image, "talos"), undefined);
  assert.equal(remedy(image, "kubectl-edit", 7 * 86_400_000), undefined);
});

Deno.test("findEdit() names an added flag, but not its value", () => {
  const containers = [{ image: "a", args: ["--master=https://secret"] }];
  assert.match(
    remedy({ containers }) ?? "",
    /^daemonset\/kube-proxy was edited at \S+ \(--master\);/,
  );
});
