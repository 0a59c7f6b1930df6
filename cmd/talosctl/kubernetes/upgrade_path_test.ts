import assert from "node:assert/strict";
import { execute } from "$lib/cli/mod.ts";
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";
import { pathFault, supportedVersion } from "./images.ts";

for (
  const [from, to, want] of [
    ["1.35.3", "1.35.4", undefined],
    ["v1.35.4", "1.35.3", undefined],
    ["1.34.9", "1.35.0", undefined],
    ["1.33.1", "1.35.0", /"1.33.1" -> "1.35.0": upgrade to 1.34 first/],
    ["1.35.0", "1.34.9", /this component must be downgraded first/],
    ["1.35.0", "2.0.0", /this release supports Kubernetes 1.34, 1.35/],
    ["1.35.0", "1.36.0", /this release supports Kubernetes 1.34, 1.35/],
  ] as const
) {
  Deno.test(`pathFault() checks ${from} -> ${to}`, () => {
    const fault = pathFault(parseKubernetesRelease(from), parseKubernetesRelease(to), [
      "1.34",
      "1.35",
    ]);
    if (want) assert.match(fault ?? "", want);
    else assert.equal(fault, undefined);
  });
}

for (const text of ["1.35", "", "latest", "1.35.4-rc.1", "1.35.4.5"]) {
  Deno.test(`parseKubernetesRelease() rejects "${text}"`, () => {
    assert.throws(() => parseKubernetesRelease(text), {
      name: "TypeError",
      message: /such as 1\.35\.4/,
    });
  });
}

for (const text of ["1.35.4", "v1.35.2", "1.35.0-rc.1"]) {
  Deno.test(`supportedVersion() accepts ${text}`, () => {
    assert.equal(supportedVersion(text), text.replace("v", ""));
  });
}

for (
  const [text, reason] of [
    ["1.35", /"1\.35": expected a version such as/],
    ["latest", /"latest": expected a version such as/],
    ["1.20.6", /"1\.20\.6": this release supports Kubernetes 1\.35/],
  ] as const
) {
  Deno.test(`gen config rejects --kubernetes-version ${text} before it writes files`, async () => {
    const directory = await Deno.makeTempDir();
    let errors = "";
    const output = { out: () => {}, err: (text: string) => void (errors += text) };
    const program = talosctl(output, denoHost({ HOME: directory }, output));
    const args = ["gen", "config", "c", "https://10.0.0.1:6443", "--output-dir", directory];
    assert.equal(await execute(program, [...args, "--kubernetes-version", text], output), 1);
    assert.match(errors, reason);
    assert.deepEqual(await Array.fromAsync(Deno.readDir(directory)), []);
    await Deno.remove(directory);
  });
}
