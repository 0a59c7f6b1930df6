import assert from "node:assert/strict";
import { type MachineConfig, parseConfig } from "$lib/config/mod.ts";
import type { Pass } from "$lib/cosi/mod.ts";
import { filesSetting } from "../../settings/files.ts";
import { userPodsSetting } from "./user_pods.ts";

const { signal } = new AbortController();
const FILES = "files: [{ op: create, path: /etc/kubernetes/manifests/vip.yaml, content: text }]";

function configWith(machine: string): MachineConfig {
  return parseConfig(`machine: { ${machine} }\ncluster: {}\n`).config!;
}

Deno.test("userPodsSetting() writes and removes manifests, and keeps those of others", async () => {
  const directory = await Deno.makeTempDir();
  await Deno.writeTextFile(`${directory}/talos-kube-apiserver.yaml`, "other");
  const setting = userPodsSetting(directory);
  const apply = async (machine: string) => {
    await setting.apply(await setting.plan(configWith(machine), {} as Pass), undefined, signal);
    const names = await Array.fromAsync(Deno.readDir(directory), ({ name }) => name);
    return names.sort().map((name) => Deno.readTextFileSync(`${directory}/${name}`));
  };
  assert.deepEqual(await apply(`pods: [{ metadata: { name: a } }], ${FILES}`), [
    '{"apiVersion":"v1","kind":"Pod","metadata":{"name":"a"}}',
    "other",
    "text",
  ]);
  assert.equal((await Deno.stat(`${directory}/vip.yaml`)).mode! & 0o777, 0o600);
  assert.deepEqual(await apply(""), ["other"]);
  await Deno.remove(directory, { recursive: true });
});

Deno.test("filesSetting() leaves static pods to userPodsSetting()", async () => {
  const root = await Deno.makeTempDir();
  const mounter = { bindMount: () => assert.fail("mounted"), unmount() {} };
  const setting = filesSetting({ mounter, log: assert.fail, root });
  assert.deepEqual(await setting.apply(configWith(FILES).machine.files!, undefined, signal), []);
  // Fails if a file was stored.
  await Deno.remove(root);
});
