import assert from "node:assert/strict";
import { join } from "node:path";
import { ARCHS, HOST_ARCH } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { compilerFor, isOnPath } from "../tools.ts";
import { buildComponents } from "./build.ts";
import { chooseComponents } from "./catalog.ts";

const compiler = await isOnPath("gcc");
const test = (name: string, fn: () => Promise<void>) =>
  Deno.test({ name: compiler ? name : `${name} (needs gcc)`, ignore: !compiler, fn });

test("buildComponents() builds once and then uses the cache, with version and licences", async () => {
  await using scratch = await tempDir();
  const logged: string[] = [];
  const build = () =>
    buildComponents(chooseComponents(["pause"]), scratch.path, (line) => logged.push(line));
  const [built] = await build();
  assert.match(logged.join("\n"), /^pause v3\.10\.1: building\npause v3\.10\.1: built in \d+ s$/);
  assert.deepEqual(built!.programs.map(({ name }) => name), ["pause"]);
  await Deno.stat(join(built!.directory, "licences/libc6/copyright"));
  assert.deepEqual(await build(), [built]);
  assert.equal(logged.length, 2, "the second time nothing is built");
  const left = await Array.fromAsync(Deno.readDir(join(scratch.path, "components")));
  assert.equal(left.length, 1, "no work folder stays behind");
});

Deno.test("chooseComponents() omits the older Kubernetes by default, and lists the valid names for an unknown one", () => {
  assert.ok(chooseComponents([]).every(({ name }) => !name.endsWith("-1.35.4")));
  assert.equal(chooseComponents(["kubelet-1.35.4"]).length, 1);
  assert.throws(
    () => chooseComponents(["kublet"]),
    /component "kublet": it must be one of containerd, /,
  );
});

test("buildComponents() builds once when two builds share a cache", async () => {
  await using scratch = await tempDir();
  const logged: string[] = [];
  const build = () =>
    buildComponents(chooseComponents(["pause"]), scratch.path, (line) => logged.push(line));
  const [one, other] = await Promise.all([build(), build()]);
  assert.deepEqual(one, other);
  assert.deepEqual(logged.slice(0, 2).sort(), [
    "pause v3.10.1: building",
    "pause v3.10.1: waiting for another process to finish building it",
  ]);
  assert.equal(logged.length, 3);
});

const OTHER = HOST_ARCH === ARCHS.amd64 ? ARCHS.arm64 : ARCHS.amd64;

Deno.test("buildComponents() caches a program for each architecture (needs a cross compiler)", {
  ignore: !compiler || !await isOnPath(compilerFor(OTHER)),
}, async () => {
  await using scratch = await tempDir();
  for (const arch of Object.values(ARCHS)) {
    const [built] = await buildComponents(
      chooseComponents(["pause"]),
      scratch.path,
      () => {},
      { arch },
    );
    assert.equal((await Deno.readFile(built!.programs[0]!.path))[18], arch.elfMachine);
  }
});
