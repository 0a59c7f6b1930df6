/** Packages a bundle with Deno: as a portable file, or as a zip archive for Windows. */
import { join } from "node:path";
import { crc32, deflateRawSync } from "node:zlib";
import { concatBytes } from "$lib/codec/bytes.ts";
import { tempDir, writeAtomically } from "$lib/files/mod.ts";
import { unpackNpm } from "./archives.ts";
import { sha256 } from "./files.ts";
import type { ClientPlatform, Lock } from "./packages.ts";
import { requireTools, run } from "./tools.ts";

export interface PortableProgram {
  /** Name of the command, such as `talosctl`. */
  readonly name: string;
  readonly tag: string;
  /** Path of the Deno executable. */
  readonly runtime: string;
  /** Path of the bundle. */
  readonly bundle: string;
}

/**
 * Arguments of Deno for a command-line program: it must not download anything or ask for
 * permissions.
 */
export const CLIENT_FLAGS: readonly string[] = [
  ...["run", "--allow-all", "--quiet", "--no-prompt", "--no-config", "--no-lock", "--no-remote"],
  ...["--no-npm", "--cached-only"],
];

/**
 * Creates an executable file: a shell script followed by a tar.gz with Deno and the bundle. The
 * first run unpacks them into the user's cache, in a directory named by their hash.
 */
export async function portableFile(program: PortableProgram): Promise<Uint8Array<ArrayBuffer>> {
  const payload = await pack(program);
  const text = header(program, sha256(payload).slice(0, 24));
  return concatBytes([new TextEncoder().encode(text), payload]);
}

async function pack({ name, runtime, bundle }: PortableProgram): Promise<Uint8Array<ArrayBuffer>> {
  await using work = await tempDir("mkimage-portable-");
  const tar = join(work.path, "payload.tar");
  await Deno.copyFile(runtime, join(work.path, "deno"));
  await Deno.copyFile(bundle, join(work.path, `${name}.js`));
  await Deno.chmod(join(work.path, "deno"), 0o700);
  await Deno.chmod(join(work.path, `${name}.js`), 0o600);
  // Fixed owners, times and order make the archive reproducible.
  await run("tar", [
    ...["--create", "--format=ustar", "--sort=name", "--mtime=@0", "--owner=0", "--group=0"],
    ...["--numeric-owner", "--file", tar, "--directory", work.path, "deno", `${name}.js`],
  ]);
  // Level 9 takes twice as long, and saves less than 1%.
  await run("gzip", ["-6", "-n", tar]);
  return await Deno.readFile(`${tar}.gz`);
}

function header({ name, tag }: PortableProgram, id: string): string {
  const body = (offset: number) =>
    `#!/bin/sh
# ${name} ${tag}, portable: a runtime and one program, unpacked once into the user's cache.
set -eu
fail() { echo "Cannot start ${name}: $1" >&2; exit 1; }
[ -n "\${XDG_CACHE_HOME:-}\${HOME:-}" ] || fail "neither XDG_CACHE_HOME nor HOME is set"
dir="\${XDG_CACHE_HOME:-\${HOME:-}/.cache}/${name}/${id}"
if [ ! -x "$dir/deno" ] || [ ! -r "$dir/${name}.js" ]; then
  (
    umask 077
    mkdir -p "$dir" || fail "the directory $dir cannot be created"
    new="$dir/.new.$$"
    trap 'rm -rf "$new"' EXIT
    trap 'exit 1' HUP INT TERM
    mkdir "$new" || fail "the directory $new cannot be created"
    tail -c +${
      String(offset).padStart(5, "0")
    } "$0" | tar -xzf - -C "$new" || fail "unpacking failed in $dir"
    mv -f "$new/deno" "$dir/deno"
    mv -f "$new/${name}.js" "$dir/${name}.js"
  ) || exit 1
fi
[ -O "$dir/deno" ] || fail "$dir/deno belongs to another user"
export DENO_DIR="$dir/cache" DENO_NO_UPDATE_CHECK=1
exec "$dir/deno" ${CLIENT_FLAGS.join(" ")} "$dir/${name}.js" "$@"
`;
  return body(body(0).length + 1);
}

export interface ZipFile {
  readonly name: string;
  readonly content: Uint8Array;
}

/** 1980-01-01, the earliest date that zip supports. */
const EPOCH_DATE = 0x21;
const DEFLATE = 8;

/** Creates a zip archive. Equal files give equal bytes. */
export function zipArchive(files: readonly ZipFile[]): Uint8Array<ArrayBuffer> {
  const locals: Uint8Array[] = [];
  const central: Uint8Array[] = [];
  let offset = 0;
  for (const { name, content } of files) {
    const packed = deflateRawSync(content, { level: 6 });
    const fields = [20, 0, DEFLATE, 0, EPOCH_DATE];
    const label = new TextEncoder().encode(name);
    const sizes = [crc32(content), packed.length, content.length];
    const local = record(0x04034b50, fields, sizes, [label.length, 0]);
    central.push(
      record(0x02014b50, [20, ...fields], sizes, [label.length, 0, 0, 0, 0, 0, 0]),
      word(offset),
      label,
    );
    locals.push(local, label, packed);
    offset += local.length + label.length + packed.length;
  }
  const directory = concatBytes(central);
  const end = record(0x06054b50, [0, 0, files.length, files.length], [directory.length, offset], [
    0,
  ]);
  return concatBytes([...locals, directory, end]);
}

function record(
  magic: number,
  first: readonly number[],
  words: readonly number[],
  last: readonly number[],
): Uint8Array {
  const half = (value: number) => Uint8Array.of(value & 0xff, value >> 8);
  return concatBytes([word(magic), ...first.map(half), ...words.map(word), ...last.map(half)]);
}

function word(value: number): Uint8Array {
  const bytes = new Uint8Array(4);
  new DataView(bytes.buffer).setUint32(0, value, true);
  return bytes;
}

/** Starts Deno from the same directory. The cache is in the user's application data. */
const WINDOWS_SCRIPT = [
  "@echo off",
  "setlocal",
  'set "DENO_DIR=%LOCALAPPDATA%\\talosctl\\cache"',
  "set DENO_NO_UPDATE_CHECK=1",
  `"%~dp0deno.exe" ${CLIENT_FLAGS.join(" ")} "%~dp0talosctl.js" %*`,
  "",
].join("\r\n");

/** Creates the zip archive of talosctl for Windows: Deno, the bundle and a script. */
async function windowsArchive(
  runtime: string,
  bundle: string,
): Promise<Uint8Array<ArrayBuffer>> {
  return zipArchive([
    { name: "talosctl.cmd", content: new TextEncoder().encode(WINDOWS_SCRIPT) },
    { name: "talosctl.js", content: await Deno.readFile(bundle) },
    { name: "deno.exe", content: await Deno.readFile(runtime) },
  ]);
}

/** Packages the bundle of talosctl for a platform. Returns the path, with .zip for Windows. */
export async function writePortable(
  target: ClientPlatform,
  output: string,
  { script, tag, lock, cache }: {
    readonly script: string;
    readonly tag: string;
    readonly lock: Lock;
    readonly cache: string;
  },
): Promise<string> {
  await requireTools(["npm", "tar", "gzip"]);
  await using work = await tempDir("mkimage-runtime-");
  const directory = await unpackNpm(target.package, lock, cache, work.path);
  if (target.os === "windows") {
    const archive = await windowsArchive(join(directory, "deno.exe"), script);
    await writeAtomically(`${output}.zip`, archive);
    return `${output}.zip`;
  }
  const program = { name: "talosctl", tag, bundle: script, runtime: join(directory, "deno") };
  await writeAtomically(output, await portableFile(program), 0o755);
  return output;
}
