import assert from "node:assert/strict";
import {
  apiVersionsIn,
  flagsIn,
  gatesIn,
  lockedClientGates,
  lockedGates,
  newKindsIn,
  pluginsIn,
  typedFlagsIn,
} from "./program_options.ts";

Deno.test("flagsIn() returns flags with literal, constant and computed names", () => {
  assert.deepEqual(
    flagsIn(`
const policyFlag = "policy-file"
fs.StringVar(&o.Name, "name", o.Name, "the \\"name\\"")
fs.Var(cliflag.NewMapStringBool(&o.Gates), "feature-gates", "")
fs.StringVar(&o.Policy, policyFlag, "", "")
fs.StringVar(&o.Mode, fmt.Sprintf("audit-%s-mode", pluginName), o.Mode, "")
register(global, local, "housekeeping_interval")
fs.BoolVarP(&quiet, "quiet", "q", false, "")
`),
    [
      ...["name", "feature-gates", "policy-file", "audit-log-mode", "audit-webhook-mode"],
      ...["housekeeping-interval", "quiet"],
    ],
  );
});

Deno.test("typedFlagsIn() returns the flags of the given Go type", () => {
  const source = `
fs.BoolVar(&o.Quiet, "quiet", o.Quiet, "")
fs.Int32Var(&o.Port, "port", 1, "")
fs.DurationVar(&o.Sync.Duration, "sync_period", o.Sync.Duration, "")
fs.StringVar(&o.Name, "name", o.Name, "")
fs.Float32Var(&o.QPS, fmt.Sprintf("audit-%s-qps", pluginName), o.QPS, "")
`;
  assert.deepEqual(typedFlagsIn(source, "Float"), ["audit-log-qps", "audit-webhook-qps"]);
  assert.deepEqual(typedFlagsIn(source, "Bool"), ["quiet"]);
  assert.deepEqual(typedFlagsIn(source, "Int"), ["port"]);
  assert.deepEqual(typedFlagsIn(source, "Duration"), ["sync-period"]);
});

Deno.test("gatesIn() and pluginsIn() return the names in constants", () => {
  const source = 'A featuregate.Feature = "GateA"\nconst PluginName = "PluginA"\n';
  assert.deepEqual(gatesIn(source), ["GateA"]);
  assert.deepEqual(pluginsIn(source), ["PluginA"]);
});

Deno.test("lockedGates() uses the newest entry of each gate", () => {
  const spec = (value: boolean, locked: boolean) =>
    `  - default: ${value}\n    lockToDefault: ${locked}\n    preRelease: GA\n`;
  const list = `# text\n- name: Open\n  versionedSpecs:\n${spec(true, false)}` +
    `- name: Fixed\n  versionedSpecs:\n${spec(false, false)}${spec(true, true)}`;
  assert.deepEqual(lockedGates(list), ["Fixed=true"]);
});

Deno.test("lockedClientGates() uses the newest entry of each gate", () => {
  const open = '\t\t{Version: version.MustParse("1.33"), Default: false, PreRelease: Beta},\n';
  const locked = '\t\t{Version: version.MustParse("1.36"), Default: true, LockToDefault: true},\n';
  const source = `\tOpen: {\n${open}\t},\n\tFixed: {\n${open}${locked}\t},\n`;
  assert.deepEqual(lockedClientGates(source), ["Fixed=true"]);
});

Deno.test("apiVersionsIn() returns the versions that an API group registers", () => {
  const source = `const GroupName = "batch"
import (
  "k8s.io/kubernetes/pkg/apis/batch"
  "k8s.io/kubernetes/pkg/apis/batch/v1"
)`;
  assert.deepEqual(apiVersionsIn(source), ["batch/v1"]);
});

Deno.test("newKindsIn() returns the kinds that a minor version has added, without their lists", () => {
  const introduced = (kind: string, minor: number) =>
    `func (in *${kind}) APILifecycleIntroduced() (major, minor int) {\n\treturn 1, ${minor}\n}\n`;
  const source = 'const GroupName = "a.k8s.io"\n' +
    introduced("Old", 34) + introduced("New", 37) + introduced("NewList", 37);
  assert.deepEqual(newKindsIn(source, "v1", 37), ["a.k8s.io/v1/New"]);
});
