import assert from "node:assert/strict";
import { join } from "node:path";
import { tempDir } from "$lib/files/mod.ts";
import { CACHE, ROOT } from "../../mkimage/paths.ts";
import { ProgramError, run } from "../../mkimage/tools.ts";
import { oldDenort } from "./old_compiler.ts";

/** Directories of a build, and of a user who has only the compiled file. */
interface Built {
  readonly dist: string;
  readonly home: string;
}

/** Runs a program with only the basic tools of this host in its PATH. */
function start({ home }: Built, program: string, args: string[]): Promise<string> {
  return run(program, args, {
    env: { HOME: home, PATH: "/usr/bin:/bin", PWD: home },
    clearEnv: true,
    cwd: home,
  });
}

async function checkTalosctl(built: Built, program: string, runtime: RegExp): Promise<void> {
  const version = await start(built, program, ["version", "--client"]);
  assert.match(version, /Tag: +v0\.0\.7-test\n/);
  assert.match(version, runtime);
  await start(built, program, ["gen", "config", "demo", "https://10.0.0.1:6443"]);
  const files = (await Array.fromAsync(Deno.readDir(built.home))).map(({ name }) => name);
  for (const name of ["controlplane.yaml", "talosconfig"]) assert.ok(files.includes(name), name);
  await start(built, program, ["validate", "--config", "controlplane.yaml", "--mode", "metal"]);
  const config = join(built.home, "merged");
  await start(built, program, ["--talosconfig", config, "config", "merge", "talosconfig"]);
  assert.match(await Deno.readTextFile(config), /demo/);
  const wrong = start(built, program, ["no-such-command"]);
  await assert.rejects(wrong, (error) => error instanceof ProgramError && error.code !== 0);
}

/** Runs `deno task compile` for talosctl, and returns its messages. */
async function build(output: string, denort: string): Promise<string> {
  const { success, stderr } = await new Deno.Command(Deno.execPath(), {
    args: [
      ...["run", "-A", "mkimage/compile.ts", "--only", "talosctl", "--tag", "v0.0.7-test"],
      ...["--output", output],
    ],
    cwd: ROOT,
    env: { MKIMAGE_CACHE: CACHE, DENORT_BIN: denort },
  }).output();
  const messages = new TextDecoder().decode(stderr);
  assert.ok(success, messages);
  return messages;
}

Deno.test("talosctl is compiled or portable, from the same bundle", async (t) => {
  await using scratch = await tempDir();
  const dist = join(scratch.path, "dist");
  const messages = await build(dist, "/dev/null");
  const bundle = await Deno.readFile(join(dist, "talosctl.js"));
  const work = await Deno.makeTempDir({ dir: scratch.path });
  await build(work, await oldDenort(work));
  const compiled = join(work, "talosctl");

  await t.step("the build says in one line why it cannot compile", () => {
    const lines = messages.trim().split("\n").filter((line) => !line.startsWith(dist));
    assert.equal(lines.length, 1, messages);
    assert.match(
      lines[0]!,
      /^Cannot compile talosctl, so using a portable build instead: .* is not a denort binary$/,
    );
  });
  await t.step("the compiled talosctl runs", async () => {
    const home = await Deno.makeTempDir({ dir: scratch.path });
    await checkTalosctl({ dist, home }, compiled, /deno2\.6\.8 \(compiled\)/);
  });
  await t.step("the compiled talosctl keeps no code in the temporary directory", async () => {
    const TMPDIR = await Deno.makeTempDir({ dir: scratch.path });
    await run(compiled, ["version", "--client"], { env: { TMPDIR } });
    assert.deepEqual(await Array.fromAsync(Deno.readDir(TMPDIR)), []);
  });
  await t.step("the portable talosctl runs without Deno", async () => {
    const home = await Deno.makeTempDir({ dir: scratch.path });
    await checkTalosctl({ dist, home }, join(dist, "talosctl"), /deno2\.9\.6 \(portable\)/);
  });
  await t.step("both files contain the unchanged bundle", async () => {
    const whole = await Deno.readFile(compiled);
    assert.ok(whole.length < 100e6, "the bundle is compiled, not its packages");
    assert.ok(contains(whole, bundle));
    const text = await run("sh", ["-c", 'cat "$HOME"/.cache/talosctl/*/talosctl.js'], {
      env: { HOME: await unpackedHome(dist, scratch.path) },
    });
    assert.equal(text, new TextDecoder().decode(bundle));
  });
});

async function unpackedHome(dist: string, scratch: string): Promise<string> {
  const home = await Deno.makeTempDir({ dir: scratch });
  await start({ dist, home }, join(dist, "talosctl"), ["version", "--client"]);
  return home;
}

function contains(whole: Uint8Array, part: Uint8Array): boolean {
  const head = part.subarray(0, 64);
  for (let at = whole.indexOf(head[0]!); at >= 0; at = whole.indexOf(head[0]!, at + 1)) {
    if (!head.every((byte, i) => whole[at + i] === byte)) continue;
    if (part.every((byte, i) => whole[at + i] === byte)) return true;
  }
  return false;
}
