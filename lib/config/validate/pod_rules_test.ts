import assert from "node:assert/strict";
import { configDiff } from "../secrets.ts";
import { encodeConfig } from "../encode.ts";
import { parseConfig } from "../parse.ts";
import { validateConfig } from "./validate.ts";

const parse = (machine: string) =>
  parseConfig(`version: v1alpha1
machine: { type: controlplane, install: { disk: /dev/vda }, ${machine} }
cluster: { controlPlane: { endpoint: "https://10.8.0.10:6443" } }
`);

const errorsOf = (machine: string) =>
  validateConfig(parse(machine), { mode: "metal" }).errors.map(({ message }) => message).join("\n");

const SPEC = "spec: { containers: [{ name: a, image: a }] }";
const POD = `{ metadata: { name: a }, ${SPEC} }`;
const file = (name: string) =>
  `files: [{ op: create, path: /etc/kubernetes/manifests/${name}, content: a }]`;

Deno.test("validateConfig() accepts static pods in machine.pods and machine.files", () => {
  assert.equal(errorsOf(`pods: [${POD}], ${file("announcer.yaml")}`), "");
});

for (
  const [machine, message] of [
    [`pods: [${POD}, ${POD}]`, /already has a pod named default\/a/],
    [
      `pods: [{ metadata: { name: kube-scheduler, namespace: kube-system } }]`,
      /already has a pod named/,
    ],
    [`pods: [{ metadata: { name: ../a }, ${SPEC} }]`, /metadata\.name must/],
    [`pods: [{ metadata: { name: a, namespace: a/b }, ${SPEC} }]`, /metadata\.namespace must/],
    ["pods: [{ kind: Deployment }]", /expected kind Pod/],
    ["pods: [{ metadata: { name: a }, spec: null }]", /must list at least one container/],
    ["pods: [null]", /metadata\.name must/],
    ["pods: [text]", /expected a mapping/],
    ["pods: [&a { spec: [*a, *a] }]", /too deeply|alias/],
    [`pods: [${POD}], kubelet: { extraArgs: { pod-manifest-path: /var/a } }`, /ignore the static/],
    [file("talos-kube-apiserver.yaml"), /does not start with "talos-"/],
    [file(".hidden"), /or a dot/],
    [file("below/a.yaml"), /a static pod's path/],
  ] as const
) {
  Deno.test(`validateConfig() rejects ${machine}`, () => assert.match(errorsOf(machine), message));
}

Deno.test("parseConfig() keeps the types of values in a pod, also after encodeConfig()", () => {
  const { config } = parse(
    'pods: [{ a: &a [0644, "1", 0.5, on, true, null, "é\\x7f\\n"], b: { <<: { c: *a } } }]',
  );
  const a = [0o644, "1", 0.5, "on", true, null, "é\x7f\n"];
  assert.deepEqual(JSON.parse(config!.machine.pods![0]!), { a, b: { c: a } });
  assert.deepEqual(parseConfig(encodeConfig(config!)).config?.machine.pods, config?.machine.pods);
});

Deno.test("configDiff() hides pods, which can have passwords in their environment", () => {
  const diff = configDiff(parse("pods: [{ a: old }]").config!, parse("pods: [{ a: new }]").config!);
  assert.match(diff, /\(changed\)/);
  assert.doesNotMatch(diff, /old|new/);
});
