import assert from "node:assert/strict";
import { execute } from "$lib/cli/mod.ts";
import { denoHost } from "../host.ts";
import { talosctl } from "../program.ts";

Deno.test("config contexts shortens the list of nodes in the table, but not in JSON", async () => {
  const path = await Deno.makeTempFile();
  await Deno.writeTextFile(path, "context: a\ncontexts: {a: {nodes: [n1, n2, n3, n4]}}\n");
  const run = async (...flags: string[]): Promise<string> => {
    let printed = "";
    const output = { out: (data: string | Uint8Array) => void (printed += data), err: () => {} };
    const host = denoHost({ TALOSCONFIG: path }, output);
    await execute(talosctl(output, host), ["config", "contexts", ...flags], output);
    return printed;
  };
  assert.match(await run(), /n1,n2,n3\.\.\./);
  assert.equal(JSON.parse(await run("--output", "json")).nodes, "n1,n2,n3,n4");
  await Deno.remove(path);
});

Deno.test("config endpoint and config node clear their lists only with an empty argument", async () => {
  const path = await Deno.makeTempFile();
  const lists = "endpoints: [e1], nodes: [n1]";
  await Deno.writeTextFile(path, `context: a\ncontexts: {a: {${lists}}}\n`);
  let errors = "";
  const output = { out: () => {}, err: (data: string | Uint8Array) => void (errors += data) };
  const program = talosctl(output, denoHost({ TALOSCONFIG: path }, output));
  for (const list of ["endpoint", "node"]) {
    assert.equal(await execute(program, ["config", list], output), 1);
    assert.match(errors, new RegExp(`requires at least 1 arg.*<${list}>`));
  }
  assert.ok((await Deno.readTextFile(path)).includes(lists));
  for (const list of ["endpoint", "node"]) {
    assert.equal(await execute(program, ["config", list, ""], output), 0);
  }
  assert.doesNotMatch(await Deno.readTextFile(path), /e1|n1/);
  await Deno.remove(path);
});

Deno.test("config context and config remove refuse an empty name, such as that of an unset variable", async () => {
  const path = await Deno.makeTempFile();
  const text = "context: a\ncontexts: {a: {endpoints: [e1]}}\n";
  await Deno.writeTextFile(path, text);
  let errors = "";
  const output = { out: () => {}, err: (data: string | Uint8Array) => void (errors += data) };
  const program = talosctl(output, denoHost({ TALOSCONFIG: path }, output));
  for (const command of ["context", "remove"]) {
    errors = "";
    assert.equal(await execute(program, ["config", command, ""], output), 1, command);
    assert.match(errors, /^argument 1 is empty; expected <context>\n/);
  }
  assert.equal(await Deno.readTextFile(path), text);
  await Deno.remove(path);
});

Deno.test("config add refuses and names a file that lacks the expected certificate or key", async () => {
  const home = await Deno.makeTempDir();
  const [talosconfig, crt, key] = ["config", "a.crt", "a.key"].map((name) => `${home}/${name}`);
  await Deno.writeTextFile(crt!, "-----BEGIN CERTIFICATE-----\n");
  await Deno.writeTextFile(key!, "-----BEGIN ED25519 PRIVATE KEY-----\n");
  let errors = "";
  const output = { out: () => {}, err: (data: string | Uint8Array) => void (errors += data) };
  const program = talosctl(output, denoHost({ TALOSCONFIG: talosconfig! }, output));
  const add = (ca: string, crt: string, key: string) =>
    execute(program, ["config", "add", "a", "--ca", ca, "--crt", crt, "--key", key], output);
  assert.equal(await add(crt!, key!, crt!), 1);
  assert.match(errors, /a\.key": it does not contain a PEM-encoded certificate/);
  assert.equal(await add(crt!, crt!, crt!), 1);
  assert.match(errors, /a\.crt": it does not contain a PEM-encoded private key/);
  assert.equal(await add(crt!, crt!, key!), 0);
  await Deno.remove(home, { recursive: true });
});

Deno.test("config add replaces the key of a context only with --force", async () => {
  const home = await Deno.makeTempDir();
  const talosconfig = `${home}/config`;
  const pem = `${home}/a.pem`;
  const output = { out: () => {}, err: () => {} };
  const program = talosctl(output, denoHost({ TALOSCONFIG: talosconfig }, output));
  const add = async (key: string, ...flags: string[]) => {
    await Deno.writeTextFile(
      pem,
      `-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n${key}`,
    );
    const files = ["--ca", pem, "--crt", pem, "--key", pem];
    return await execute(program, ["config", "add", "a", ...files, ...flags], output);
  };
  assert.deepEqual([await add("first"), await add("first")], [0, 0]);
  const before = await Deno.readTextFile(talosconfig);
  assert.equal(await add("second"), 1);
  assert.equal(await Deno.readTextFile(talosconfig), before);
  assert.equal(await add("second", "--force"), 0);
  assert.notEqual(await Deno.readTextFile(talosconfig), before);
  await Deno.remove(home, { recursive: true });
});
