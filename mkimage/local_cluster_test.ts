import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import {
  checkUpFlags,
  clusterFlags,
  contextFlags,
  parseCreateFlags,
  splitExtensions,
  startExistingCluster,
  unchangedNote,
  userPatch,
  userRegistries,
} from "./local_cluster.ts";

Deno.test("clusterFlags() returns the flags that identify the cluster", () => {
  const args = ["--masters", "3", "--name", "mine", "--state=/tmp/s", "--wait=false"];
  assert.deepEqual(clusterFlags(parseCreateFlags(args)), ["--name=mine", "--state=/tmp/s"]);
  assert.deepEqual(clusterFlags(parseCreateFlags(["--skip-kubernetes"])), []);
});

for (
  const [args, exitCode, code, printed] of [
    [["--masters=3"], 0, undefined, []],
    [["--master=3"], 1, 1, ["cluster create --master=3 --help"]],
  ] as const
) {
  Deno.test(`checkUpFlags() returns ${code} for ${args}`, async () => {
    const seen: string[] = [];
    const run: Parameters<typeof checkUpFlags>[1] = (words, { quiet = false } = {}) => {
      if (!quiet) seen.push(words.join(" "));
      return Promise.resolve(exitCode);
    };
    assert.equal(await checkUpFlags(parseCreateFlags(args), run), code);
    assert.deepEqual(seen, printed);
  });
}

Deno.test("checkUpFlags() rejects another architecture than that of this host", async () => {
  const other = Deno.build.arch === "x86_64" ? "arm64" : "amd64";
  await assert.rejects(
    checkUpFlags(parseCreateFlags(["--arch", other])),
    /"up" builds only for this host/,
  );
});

Deno.test("userPatch() reads --config-patch, and the file that it names after an @", async () => {
  const patch = [{ op: "remove", path: "/debug" }];
  const text = JSON.stringify(patch);
  const file = await Deno.makeTempFile();
  await Deno.writeTextFile(file, text);
  assert.deepEqual(
    await userPatch(parseCreateFlags(["--masters", "3", "--config-patch", text])),
    patch,
  );
  assert.deepEqual(await userPatch(parseCreateFlags([`--config-patch=@${file}`])), patch);
  assert.deepEqual(await userPatch(parseCreateFlags(["--masters", "3"])), []);
  const twice = ["--config-patch", text, `--config-patch=@${file}`];
  assert.deepEqual(await userPatch(parseCreateFlags(twice)), [...patch, ...patch]);
  await Deno.remove(file);
});

Deno.test("userRegistries() keeps all mirrors of a registry in their order", () => {
  const mirrors = ["a.io=http://two:5000,b.io=http://two:5000", "a.io=http://one:5000"];
  assert.deepEqual(
    userRegistries(parseCreateFlags(mirrors.map((mirror) => `--registry-mirror=${mirror}`))),
    {
      mirrors: { "a.io": ["http://two:5000", "http://one:5000"], "b.io": ["http://two:5000"] },
      unverified: [],
    },
  );
});

Deno.test("userRegistries() returns the address of this host in the network of --cidr", () => {
  assert.equal(userRegistries(parseCreateFlags(["--masters", "3"])).gateway, undefined);
  assert.equal(
    userRegistries(parseCreateFlags(["--cidr", "192.168.50.0/24"])).gateway,
    "192.168.50.2",
  );
  assert.equal(userRegistries(parseCreateFlags(["--cidr=172.20.7.9/22"])).gateway, "172.20.4.2");
  assert.throws(() => userRegistries(parseCreateFlags(["--cidr=ten"])), /ten/);
});

Deno.test("contextFlags() selects the contexts of the cluster instead of the current ones", async () => {
  const state = await Deno.makeTempDir();
  await Deno.mkdir(`${state}/a`);
  const save = (contexts: object) =>
    Deno.writeTextFile(`${state}/a/state.json`, JSON.stringify(contexts));
  const talosconfig = { path: "/t", context: "a-1" };
  await save({ talosconfig });
  const args = ["--name", "a", `--state=${state}`, "--masters", "3"];
  const talos = ["--talosconfig=/t", "--context=a-1"];
  assert.deepEqual(await contextFlags(parseCreateFlags(args)), { talos, kubernetes: [] });
  await save({ talosconfig, kubeconfig: { path: "/k", context: "admin@a" } });
  const kubernetes = ["--kubeconfig=/k", "--context=admin@a"];
  assert.deepEqual(await contextFlags(parseCreateFlags(args)), { talos, kubernetes });
  await Deno.remove(state, { recursive: true });
});

for (
  const [title, exists, starts, want] of [
    ["starts a cluster that exists", true, true, true],
    ["does not replace a cluster that does not start", true, false, /remove it first:\n\n {2}down/],
    ["returns false if there is no cluster", false, false, false],
  ] as const
) {
  Deno.test(`startExistingCluster() ${title}`, async () => {
    const commands: string[] = [];
    const run = (args: readonly string[]) => {
      commands.push(args.join(" "));
      return Promise.resolve((args[1] === "show" ? exists : starts) ? 0 : 1);
    };
    const result = startExistingCluster(["--name=a"], "down --name=a", run);
    if (want instanceof RegExp) await assert.rejects(result, want);
    else assert.equal(await result, want);
    const started = exists ? ["cluster start --verbose --name=a"] : [];
    assert.deepEqual(commands, ["cluster show --name=a", ...started]);
  });
}

for (
  const [args, hasNewImage, noted] of [
    [[], false, false],
    [["--name", "a", "--state=/tmp/s"], false, false],
    [["--name", "a", "--masters", "3"], false, true],
    [["--name=a"], true, true],
  ] as const
) {
  const what = [...args, ...hasNewImage ? ["a new image"] : []].join(" ");
  Deno.test(`unchangedNote() returns ${noted ? "a note" : "nothing"} for "${what}"`, () => {
    const note = unchangedNote(parseCreateFlags(args), hasNewImage, "down --name=a");
    if (noted) assert.match(note ?? "", /already exists\..*remove it first:\n\n {2}down --name=a/);
    else assert.equal(note, undefined);
  });
}

Deno.test("waitForTalosctl() terminates the child when this process gets SIGTERM", async () => {
  const module = new URL("local_cluster.ts", import.meta.url);
  const code = `
    import { waitForTalosctl } from "${module}";
    const child = new Deno.Command("sleep", { args: ["60"], stdout: "null", stderr: "null" }).spawn();
    const ended = waitForTalosctl(child);
    console.log(child.pid);
    await ended;
  `;
  const config = ["--config", fileURLToPath(new URL("../deno.json", import.meta.url))];
  const up = new Deno.Command(Deno.execPath(), {
    args: ["eval", ...config, code],
    stdout: "piped",
  }).spawn();
  const output = up.stdout.pipeThrough(new TextDecoderStream()).getReader();
  const pid = Number((await output.read()).value);
  up.kill("SIGTERM");
  await up.status;
  await output.cancel();
  assert.throws(() => Deno.kill(pid, "SIGKILL"), Deno.errors.NotFound);
});

Deno.test("splitExtensions() takes both forms of --extension out of the flags", () => {
  assert.deepEqual(splitExtensions(["--extension", "a", "--name", "b", "--extension=c.yaml"]), {
    given: ["a", "c.yaml"],
    rest: ["--name", "b"],
  });
});
