/** talosctl in a release: the programs, their manual pages and the completions for shells. */
import { join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { bundleTalosctl } from "../bundle.ts";
import { type Compiler, compileTalosctl } from "../compiler.ts";
import { CLIENT_FLAGS, writePortable, zipArchive } from "../executables.ts";
import { Tree, walkTree } from "../files.ts";
import { publicKeyOf } from "../keys.ts";
import { readLock } from "../lock.ts";
import { type ClientPlatform, TARGETS } from "../packages.ts";
import { CACHE } from "../paths.ts";
import { run } from "../tools.ts";
import { orPortable, type Programs, type ReleaseBuild } from "./build.ts";

/** Where each shell looks for completions, below /usr/local. */
const COMPLETIONS = {
  bash: "/share/bash-completion/completions/talosctl",
  fish: "/share/fish/vendor_completions.d/talosctl.fish",
  zsh: "/share/zsh/site-functions/_talosctl",
} as const;

/** Writes the files of talosctl. They are compiled where that is possible. */
export async function releaseTalosctl(build: ReleaseBuild): Promise<Programs> {
  const { archs, assets, stamp, output, work, say } = build;
  const script = join(work, "talosctl.js");
  const signingKey = await publicKeyOf(build.key);
  await bundleTalosctl(script, { ...stamp, signingKey });
  if (assets.has("manuals")) await writeManuals(build, script);
  if (!assets.has("talosctl")) return {};
  const programs: Programs = {};
  let { compiler } = build;
  const options = { script, tag: stamp.tag, lock: await readLock(), cache: CACHE };
  for (const target of TARGETS.filter(({ arch }) => archs.some(({ name }) => name === arch))) {
    const name = `talosctl-${target.os}-${target.arch}`;
    say(`building ${name}`);
    const path = join(output, name);
    const isCompiled = compiler &&
      await orPortable(writeCompiled(compiler, script, target, path), name, say);
    if (!isCompiled) await writePortable(target, path, options);
    programs[name] = isCompiled ? "compiled" : "portable";
    if (!isHost(target)) continue;
    await tryOut(build, path);
    // This target is the first, and the only one that shows whether the compiler works.
    if (!isCompiled) compiler = undefined;
  }
  return programs;
}

const isHost = ({ os, arch }: ClientPlatform) => os === "linux" && arch === HOST_ARCH.name;

/** Writes a compiled talosctl under the same name as a portable one. */
async function writeCompiled(
  compiler: Compiler,
  script: string,
  target: ClientPlatform,
  output: string,
) {
  const name = target.os === "windows" ? "talosctl.exe" : "talosctl";
  await using work = await tempDir("mkimage-compile-");
  const program = join(work.path, name);
  // Deno stores the time of the file.
  await Deno.utime(script, 0, 0);
  await compileTalosctl(compiler, script, program, target);
  const content = await Deno.readFile(program);
  if (target.os !== "windows") await Deno.writeFile(output, content, { mode: 0o755 });
  else await Deno.writeFile(`${output}.zip`, zipArchive([{ name, content }]));
  return true;
}

/** @throws {Error} unless the program runs, and has the installer of this release as default */
async function tryOut({ stamp, work }: ReleaseBuild, program: string): Promise<void> {
  const images = await run(program, ["images"], { env: { XDG_CACHE_HOME: join(work, "cache") } });
  const installer = `${stamp.imagePrefix}/installer:${stamp.tag}`;
  if (images.split("\n").includes(installer)) return;
  throw new Error(`Cannot release ${program}: its default installer is not ${installer}`);
}

async function writeManuals({ output, work, say }: ReleaseBuild, script: string): Promise<void> {
  say("generating man pages and shell completions");
  // The help shows defaults from the environment, which must not be those of this user.
  const env = { HOME: "~", DENO_DIR: join(work, "deno") };
  const talosctl = (...args: string[]) =>
    run(Deno.execPath(), [...CLIENT_FLAGS, script, ...args], { env, clearEnv: true, cwd: work });
  const pages = new Tree(join(work, "man"));
  await pages.directory("/share/man/man1");
  await talosctl("docs", "--man", pages.host("/share/man/man1"));
  await packFiles(pages, join(output, "talosctl-man.tar.gz"));
  const completions = new Tree(join(work, "completions"));
  for (const [shell, path] of Object.entries(COMPLETIONS)) {
    await completions.write(path, await talosctl("completion", shell));
  }
  await packFiles(completions, join(output, "talosctl-completions.tar.gz"));
}

/**
 * Packs the files of a tree. The archive has no directories, so that unpacking it keeps the modes
 * of existing ones.
 */
export async function packFiles({ root }: Tree, archive: string): Promise<void> {
  const files = (await walkTree(root)).filter(({ info }) => info.isFile);
  await run("tar", [
    ...["--format=ustar", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "--mode=644"],
    ...["-I", "gzip -n", "-cf", archive, "-C", root, ...files.map(({ path }) => path.slice(1))],
  ]);
}
