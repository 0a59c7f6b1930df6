import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { DENO_VERSION } from "./packages.ts";
import { checkPatchRelease, shippedModule } from "./patch_releases.ts";
import { GO, run } from "./tools.ts";

function check(version: string, published: string[]) {
  return checkPatchRelease({ name: "runc", version, published: () => Promise.resolve(published) });
}

Deno.test("checkPatchRelease() names the newest patch release of the same series", async () => {
  assert.deepEqual(await check("1.4.5", ["1.4.10", "1.4.9", "1.4.5", "1.4.11-rc.1", "1.5.0"]), {
    state: "behind",
    line: "behind  runc 1.4.5: 1.4.10 is out",
  });
  assert.equal((await check("1.4.5", ["1.4.5", "1.4.6-rc.1", "1.40.9"])).state, "newest");
});

Deno.test("checkPatchRelease() does not call a part the newest if its series is not listed", async () => {
  assert.equal((await check("1.4.5", ["1.5.0", ""])).state, "unknown");
});

const withPatch99 = (version: string) => version.replace(/\d+$/, "99");

Deno.test({
  name: "deno task support reports parts that are behind, and fails if it cannot ask",
  ignore: await run("which", ["curl", "go", "npm"]).then(() => false, () => true),
  async fn() {
    const containerd = await shippedModule("containerd");
    const runc = await shippedModule("runc");
    const deno = withPatch99(DENO_VERSION);
    const versions = { [DENO_VERSION]: {}, [deno]: { name: "deno", version: deno } };
    const answers: Record<string, string> = {
      [`/${containerd.module}/@v/list`]: `v${withPatch99(containerd.version)}\n`,
      [`/${runc.module}/@v/list`]: `v${runc.version}\n`,
      "/golang.org/toolchain/@v/list": `v0.0.1-go${withPatch99(GO.version)}.linux-amd64\n`,
      "/deno": JSON.stringify({ "name": "deno", "dist-tags": { latest: deno }, versions }),
    };
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      ({ url }) => {
        const answer = answers[new URL(url).pathname];
        return new Response(answer, { status: answer === undefined ? 404 : 200 });
      },
    );
    await using cache = await tempDir();
    const url = `http://127.0.0.1:${server.addr.port}`;
    const { code, stdout } = await new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", import.meta.resolve("./support.ts")],
      env: {
        GOPROXY: url,
        npm_config_registry: url,
        npm_config_cache: cache.path,
        no_proxy: "127.0.0.1",
      },
    }).output();
    const printed = new TextDecoder().decode(stdout);
    for (const name of ["containerd", "Deno", "Go"]) {
      assert.match(printed, new RegExp(`^behind  ${name} [\\d.]+: [\\d.]+\\.99 is out$`, "m"));
    }
    assert.match(printed, /^ok {2}runc [\d.]+ is the newest version in its registry$/m);
    assert.match(printed, /^Cannot find the patch releases of etcd .*404/ms);
    assert.equal(code, 1);
  },
});
