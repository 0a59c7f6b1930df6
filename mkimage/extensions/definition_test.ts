import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { PROVIDED_EXTENSIONS, SERVICE_EXTENSIONS } from "$lib/image/mod.ts";
import { readLock } from "../lock.ts";
import { ROOT } from "../paths.ts";
import { parseExtension, providedNames, readExtensions } from "./definition.ts";

Deno.test("the provided extensions are valid, locked and documented", async () => {
  const { debian } = await readLock();
  const page = await Deno.readTextFile(join(ROOT, "docs/extensions.md"));
  const extensions = await readExtensions(await providedNames());
  assert.deepEqual(extensions.map(({ name }) => name), PROVIDED_EXTENSIONS);
  for (const { name, packages } of extensions) {
    assert.deepEqual(packages.filter((one) => !debian[one]), [], name);
    assert.ok(page.includes(`| \`${name}\` `), name);
  }
  const owners = extensions.flatMap(({ name, services }) =>
    services.map((one) => [one.name, name])
  );
  assert.deepEqual(owners, [...SERVICE_EXTENSIONS]);
  const example = /# node-exporter\.yaml\n([^`]+)/.exec(page)![1]!;
  const [service] = parseExtension("example.yaml", example).services;
  assert.ok(service!.uid > 60_000 && service!.uid < 65_534);
  assert.deepEqual([service!.capabilities, service!.writes, service!.memoryMib], [[], [], 128]);
});

Deno.test("parseExtension() throws an error that names the invalid field", () => {
  const service = (fields: string) => `services: [{name: a, command: [/usr/bin/a], ${fields}}]`;
  const cases: Record<string, RegExp> = {
    "": /its content is null; it must be a mapping/,
    "package: [a]": /package is unknown; use description, /,
    "packages: a": /packages is "a"; it must be a list/,
    "packages: [--force]": /packages\[0\] is "--force"/,
    "build: {from: a, package: b, modules: [a.ko]}": /build must set exactly one of/,
    "build: {from: a}": /build.modules is empty/,
    "build: {from: a, modules: [../a.ko]}": /build.modules\[0\] is "..\/a.ko"/,
    "files: [/sbin/a]": /files\[0\].path is "\/sbin\/a"; it must be a path in \/usr\/ or \/etc\//,
    "files: [/usr/../../a]": /files\[0\].path/,
    "files: [{path: /etc/a, link: b, content: c}]": /more than one of content, link and from/,
    "services: [{name: a}]": /services\[0\].command\[0\] is missing/,
    [service("capabilities: [CAP_KILL]")]: /capabilities\[0\] is "CAP_KILL"; it must be one of/,
    [service("writes: [/system/state]")]: /writes\[0\]/,
    [service("writes: [/var/a], startsEarly: true")]: /starts before \/var\/a is mounted/,
  };
  for (const [text, error] of Object.entries(cases)) {
    assert.throws(() => parseExtension("a.yaml", text), error, text);
  }
  assert.throws(() => parseExtension("A_b.yaml", "{}"), /extension A_b.yaml: its name is "A_b"/);
});

Deno.test("readExtensions() refuses an unknown name, and a duplicate service", async () => {
  await assert.rejects(
    readExtensions(["drbd"]),
    /"drbd": use one of amd-ucode, .* or the path of a YAML/,
  );
  await using scratch = await tempDir();
  const own = join(scratch.path, "own.yaml");
  await Deno.writeTextFile(own, "services: [{name: iscsid, command: [/usr/bin/a]}]");
  assert.equal((await readExtensions([own, own])).length, 1);
  await assert.rejects(readExtensions([own, "iscsi-tools"]), /service iscsid: it is defined twice/);
});
