import assert from "node:assert/strict";
import { execute } from "$lib/cli/mod.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";
import { registryMirrors } from "./gen_config.ts";

Deno.test("registryMirrors() keeps all mirrors of a registry in the given order", () => {
  const specs = ["docker.io=http://b:5000", "ghcr.io=http://a:5000", "docker.io=http://a:5000"];
  assert.deepEqual(registryMirrors(specs), {
    registryMirrors: {
      "docker.io": { endpoints: ["http://b:5000", "http://a:5000"] },
      "ghcr.io": { endpoints: ["http://a:5000"] },
    },
  });
});

Deno.test("gen config refuses an empty cluster name, such as that of an unset variable", async () => {
  const directory = await Deno.makeTempDir();
  let errors = "";
  const output = { out: () => {}, err: (text: string) => void (errors += text) };
  const program = talosctl(output, denoHost({ HOME: directory }, output));
  const args = ["gen", "config", "", "https://10.0.0.1:6443", "--output-dir", directory];
  assert.equal(await execute(program, args, output), 1);
  assert.match(errors, /^argument 1 is empty; expected <cluster-name> /);
  assert.deepEqual(await Array.fromAsync(Deno.readDir(directory)), []);
  await Deno.remove(directory, { recursive: true });
});
