/** The compiled programs of a release, with the old compiler. */
// @size long
import assert from "node:assert/strict";
import { join } from "node:path";
import { ARCHS } from "$lib/arch/mod.ts";
import { tempDir } from "$lib/files/mod.ts";
import { signedFolder } from "$lib/release/testing.ts";
import { buildStamp } from "../../mkimage/bundle.ts";
import { compileTalosctl, denortArchive, pinnedCompiler } from "../../mkimage/compiler.ts";
import { zipArchive } from "../../mkimage/executables.ts";
import { sha256 } from "../../mkimage/files.ts";
import { makeKeys } from "../../mkimage/keys.ts";
import { readLock } from "../../mkimage/lock.ts";
import { type Lock, NODE_RUNTIMES, TARGETS } from "../../mkimage/packages.ts";
import type { ReleaseBuild } from "../../mkimage/release/build.ts";
import { writeChecksums } from "../../mkimage/release/checksums.ts";
import { releaseNodes } from "../../mkimage/release/nodes.ts";
import { releaseTalosctl } from "../../mkimage/release/talosctl.ts";
import { run } from "../../mkimage/tools.ts";
import { OLD_DENO, oldDenort } from "./old_compiler.ts";

if (Deno.env.get("TEST_SIZE") === "long") {
  Deno.test("a release with a compiler", async (t) => {
    await using scratch = await tempDir();
    const directory = () => Deno.makeTempDir({ dir: scratch.path });
    // The runtime for amd64 also has the name of that for arm64, so both results run here.
    const content = await Deno.readFile(await oldDenort(await directory()));
    const zip = zipArchive([{ name: "denort", content }]);
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      () => new Response(zip),
    );
    const pinned = { version: OLD_DENO.version, sha256: sha256(zip) };
    const lock: Lock = {
      ...await readLock(),
      npm: { [NODE_RUNTIMES.amd64]: OLD_DENO },
      denort: { "x86_64-unknown-linux-gnu": pinned, "aarch64-unknown-linux-gnu": pinned },
    };
    const archive = denortArchive(`http://127.0.0.1:${server.addr.port}`);
    const compiler = await pinnedCompiler(lock, await directory(), await directory(), archive);
    let said = "";
    const build: ReleaseBuild = {
      archs: [ARCHS.amd64],
      assets: new Set(["talosctl"]),
      compiler,
      compression: "strong",
      stamp: { ...await buildStamp(), imagePrefix: "example.test" },
      key: (await makeKeys(await directory())).privateKey,
      output: await directory(),
      work: await directory(),
      say: (line) => said += `${line}\n`,
    };
    const talosctl = join(build.output, "talosctl-linux-amd64");

    await t.step("compiles talosctl for the targets that have a pinned denort", async () => {
      assert.deepEqual(await releaseTalosctl(build), {
        "talosctl-linux-amd64": "compiled",
        "talosctl-darwin-amd64": "portable",
        "talosctl-windows-amd64": "portable",
      });
      assert.match(
        said,
        /^using a portable build for talosctl-darwin-amd64 .*: packages\.lock\.json has no hash of/m,
      );
      assert.match(await run(talosctl, ["version", "--client"]), /\(compiled\)/);
    });

    await t.step("has a talosctl that trusts only the key of the release", async () => {
      const folder = await directory();
      const args = ["serve", folder, "--address", "127.0.0.1", "--boot=false"];
      const serve = () => run(talosctl, args, { signal: AbortSignal.timeout(60_000) });
      await signedFolder(folder, { file: "one" });
      await assert.rejects(serve(), { stderr: /signed with a different key/ });
      await writeChecksums(folder, build.key);
      await Deno.writeTextFile(join(folder, "file"), "One");
      await assert.rejects(serve(), { stderr: /Cannot trust file: its SHA-256/ });
    });

    await t.step("compiles for another target with the denort of that target", async () => {
      const script = join(build.work, "talosctl.js");
      const output = join(build.work, "other");
      await compileTalosctl(compiler, script, output, TARGETS[1]!);
      assert.match(await run(output, ["version", "--client"]), /\(compiled\)/);
    });

    // tests/boot/node_check_test.ts has the check that runs the image.
    await t.step("has the portable node if there is no compiled one", async () => {
      const denort = () => Promise.resolve(join(build.work, "absent"));
      const broken = { ...build, compiler: { ...compiler, denort } };
      assert.deepEqual(await releaseNodes(broken), { "node-amd64": "portable" });
      assert.match(
        said,
        /^using a portable build for node-amd64 .*: Cannot build a compiled image: /m,
      );
    });
  });
}
