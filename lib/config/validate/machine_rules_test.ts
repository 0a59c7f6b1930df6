import assert from "node:assert/strict";
import { currentConfig } from "../compatibility.ts";
import type { Rule } from "../finding.ts";
import type { MachineConfig } from "../schema/document.ts";
import { files } from "./machine_rules.ts";
import { fileFault } from "./program_rules.ts";
import { withoutEffect } from "./value_rules.ts";

function withFile(op: string, path: string): MachineConfig {
  const machine = { type: "join", files: [{ op, path, content: "a", permissions: 0o644 }] };
  return { machine, cluster: { controlPlane: { endpoint: "" } } } as unknown as MachineConfig;
}

function messagesOf(rule: Rule, op: string, path: string): string {
  const violations = [...rule.check(withFile(op, path), { mode: "metal" })];
  return violations.map(({ message }) => message).join("\n");
}

for (
  const [op, path, message] of [
    ["create", "/var/./lib/etcd/x", /only the service that owns this directory/],
    ["overwrite", "/./usr/bin/x", /system binaries and libraries cannot be replaced/],
    ["overwrite", "/etc/cri/./containerd.toml", /containerd depends on its contents/],
    ["append", "/etc/cri/./containerd.toml", /is not valid TOML/],
    ["create", "/var/../x", /^file path "\/var\/\.\.\/x" must not contain "\.\."$/],
  ] as const
) {
  Deno.test(`files.check() rejects ${op} for ${path}`, () => {
    assert.match(messagesOf(files, op, path), message);
  });
}

Deno.test("files.check() accepts a path with a dot segment outside of the reserved directories", () => {
  assert.equal(messagesOf(files, "create", "/var/./lib/.etcd/x"), "");
});

Deno.test("withoutEffect.check() warns about /etc/hosts when its path has a dot segment", () => {
  assert.match(messagesOf(withoutEffect, "append", "/etc/./hosts"), /extraHostEntries/);
});

Deno.test("withoutEffect.check() warns about the kubelet's periods for a shutdown", () => {
  const { machine, ...rest } = withFile("create", "/var/a");
  const kubelet = { extraConfig: { shutdownGracePeriod: "45s", maxPods: 5 } };
  const config = { ...rest, machine: { ...machine, kubelet } } as unknown as MachineConfig;
  const paths = [...withoutEffect.check(config, { mode: "metal" })].map(({ path }) => path.at(-1));
  assert.deepEqual(paths, ["shutdownGracePeriod"]);
});

Deno.test("currentConfig() removes dot segments and double slashes from the path of a file", () => {
  const pathOf = (op: string, path: string) =>
    currentConfig(withFile(op, path)).config.machine.files?.[0]?.path;
  assert.equal(pathOf("create", "/./var//x"), "/var/x");
  assert.equal(pathOf("append", "/etc/cri/./containerd.toml"), "/var/cri/conf.d/appended-0.toml");
});

Deno.test("fileFault() finds the volume and the file when their paths have dot segments", () => {
  const volumes = [{ hostPath: "/var/./a", mountPath: "/./a" }];
  const given = [{ path: "/var//a/x", permissions: 0o600, content: "" }];
  assert.match(fileFault("audit-policy-file", "/a/./x", volumes, given) ?? "", /cannot read/);
});
