/**
 * Tests `talosctl edit` and `patch` with a fake node that stores a configuration, and with scripts
 * as editors.
 *
 * @module
 */
import assert from "node:assert/strict";
import { dirname } from "node:path";
import { Code, ConnectError } from "@connectrpc/connect";
import { testUnless } from "$ffi/testing/skip.ts";
import { execute } from "$lib/cli/mod.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import {
  targetNodes,
  TestNode,
  testPki,
  testTalosconfig,
} from "../../cmd/talosctl/testing/cluster.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { talosctl } from "../../cmd/talosctl/program.ts";
import type { Session } from "../../cmd/talosctl/session.ts";
import { noProblems } from "../../cmd/talosctl/testing/kubernetes.ts";
import { Home } from "./spec.ts";

const CONFIG = "# ours\nversion: v1alpha1 # the first\nmachine:\n    token: abc # secret\n";
const NODE_ERROR = "config.yaml:4:5: no such token";

const missing = Deno.build.os === "windows" && "needs Unix";

/** A configuration that a node received, and how it should be applied. */
interface Applied {
  readonly node: string;
  readonly text: string;
  readonly immediate: boolean;
  readonly onReboot: boolean;
}

/**
 * Starts nodes with CONFIG, and creates a talosconfig and a scripted editor.
 *
 * @param pending the configuration for the next boot. Default: none
 * @param onApply called when a node receives a configuration
 */
async function setUp(nodes: readonly string[] = [], pending?: string, onApply = () => {}) {
  const applied: Applied[] = [];
  const tried: string[] = [];
  const encoder = new TextEncoder();
  const definition = (type: string) => ({
    metadata: {
      id: ["mc", "machineconfig"].includes(type) ? "machineconfigs.config.talos.dev" : type,
    },
  });
  const type = "MachineConfigs.config.talos.dev";
  const resource = { metadata: { id: "v1alpha1", type }, spec: { yaml: encoder.encode(CONFIG) } };
  const metadata = (headers: Headers) =>
    targetNodes(headers).length === 0
      ? [{}]
      : targetNodes(headers).map((hostname) => ({ metadata: { hostname } }));
  /** Answers like apid: the error of a named node is part of its message. */
  const pendingConfig = (headers: Headers) => {
    if (pending !== undefined) {
      const resource = { metadata: { id: "on-reboot" }, spec: { yaml: encoder.encode(pending) } };
      return { messages: metadata(headers).map((of) => ({ ...of, resource })) };
    }
    const reason = "resource on-reboot doesn't exist";
    const nodes = targetNodes(headers);
    if (nodes.length === 0) throw new ConnectError(reason, Code.NotFound);
    const error = `rpc error: code = NotFound desc = ${reason}`;
    return { messages: nodes.map((hostname) => ({ metadata: { hostname, error } })) };
  };
  const pki = await testPki();
  const home = await Home.make();
  /** Uses the configuration in the file `concurrent.yaml`, if another client has applied one. */
  const loadConcurrentChange = async () => {
    const yaml = await Deno.readFile(home.at("concurrent.yaml")).catch(() => undefined);
    if (yaml) resource.spec.yaml = yaml;
  };
  const server = await TestNode.start(pki, (router) => {
    router.service(InspectService, noProblems);
    router.service(ResourceService, {
      async get({ type }, { requestHeader }) {
        await loadConcurrentChange();
        if (type.startsWith("pendingconfigs")) return pendingConfig(requestHeader);
        const answer = { definition: definition(type), resource };
        return { messages: metadata(requestHeader).map((of) => ({ ...of, ...answer })) };
      },
      async *list({ type }, { requestHeader }) {
        await loadConcurrentChange();
        for (const of of metadata(requestHeader)) yield { ...of, definition: definition(type) };
        for (const of of metadata(requestHeader)) yield { ...of, resource };
      },
    });
    router.service(ConfigurationService, {
      check({ data }, { requestHeader }) {
        const text = new TextDecoder().decode(data);
        const result = {
          diff: text === CONFIG ? "" : "@@ -1 +1 @@\n-abc\n+https://me:password@xyz\n",
          refusal: text.includes("refused") ? "this node keeps nothing" : "",
          warnings: ["old", "odd"],
          valueWarnings: ["old"],
        };
        return { messages: metadata(requestHeader).map((of) => ({ ...of, ...result })) };
      },
      try({ timeout }, { requestHeader }) {
        tried.push(`tried for ${timeout?.seconds} s`);
        return { messages: metadata(requestHeader) };
      },
      confirm(_, { requestHeader }) {
        tried.push("confirmed");
        return { messages: metadata(requestHeader) };
      },
    });
    router.service(MachineService, {
      applyConfiguration({ data, immediate, onReboot }, { requestHeader }) {
        const text = new TextDecoder().decode(data);
        const [node = ""] = targetNodes(requestHeader);
        applied.push({ node, text, immediate, onReboot });
        onApply();
        if (!text.includes("bad") && node !== "10.0.0.9") {
          const result = immediate ? { warnings: ["old", "odd"], valueWarnings: ["old"] } : {};
          return { messages: metadata(requestHeader).map((of) => ({ ...of, ...result })) };
        }
        if (node === "") throw new ConnectError(NODE_ERROR, Code.InvalidArgument);
        const error = `rpc error: code = InvalidArgument desc = ${NODE_ERROR}`;
        return { messages: [{ metadata: { hostname: node, error } }] };
      },
    });
  });
  const talosconfig = testTalosconfig(pki, { endpoints: [server.endpoint], nodes });
  await Deno.writeTextFile(home.at("cluster"), talosconfig);
  return {
    applied,
    tried,
    home,
    /**
     * Runs talosctl. For each start of the editor, the next of `edits` runs with the path of the
     * file as `$1`.
     */
    async run(args: readonly string[], ...edits: string[]) {
      const steps = edits.map((edit, i) => `${i + 1}) ${edit} ;;`).join("\n");
      const script = `n=$(($(cat ${home.at("n")} 2>/dev/null || echo 0) + 1)); echo $n > ${
        home.at("n")
      }\ncp "$1" ${home.at("seen")}.$n; stat -c %a "$1" > ${
        home.at("mode")
      }\ncase $n in\n${steps}\n*) exit 9 ;; esac\n`;
      await Deno.writeTextFile(home.at("editor"), script);
      const env = {
        TALOSCONFIG: home.at("cluster"),
        TALOS_EDITOR: `sh ${home.at("editor")}`,
        EDITOR: "false",
      };
      return await home.run(args, env);
    },
    /** Returns the content of the editor's file at its n-th start. */
    seen: (n: number) => Deno.readTextFile(`${home.at("seen")}.${n}`),
    async [Symbol.asyncDispose]() {
      await home[Symbol.asyncDispose]();
      await server[Symbol.asyncDispose]();
    },
  };
}

const REPLACE = `sed -i 's/abc/xyz/' "$1"`;
const CHANGED = CONFIG.replace("abc", "xyz");

testUnless(missing, "talosctl edit applies the saved text without its header", async () => {
  await using it = await setUp();
  const run = await it.run(["edit", "machineconfig", "--immediate"], REPLACE);
  assert.deepEqual(run, { code: 0, stdout: "", stderr: "127.0.0.1: odd\n" });
  assert.deepEqual(it.applied, [{ node: "", text: CHANGED, immediate: true, onReboot: false }]);
  assert.match(await it.seen(1), /^# Editing the machine configuration for node 127\.0\.0\.1\n/);
  assert.equal((await Deno.readTextFile(it.home.at("mode"))).trim(), "600");
});

testUnless(missing, "talosctl edit reopens the editor with the error as a comment", async () => {
  await using it = await setUp(["10.0.0.2"]);
  const run = await it.run(
    ["edit", "mc", "v1alpha1", "--on-reboot"],
    `sed -i 's/abc/bad/' "$1"`,
    `sed -i 's/: bad/: xyz/' "$1"`,
  );
  assert.deepEqual(run, { code: 0, stdout: "", stderr: "" });
  const second = await it.seen(2);
  assert.ok(second.includes(`\n# Your changes were not applied:\n# ${NODE_ERROR}\n`), second);
  assert.ok(second.endsWith(CONFIG.replace("abc", "bad")), "continues with the edited text");
  assert.deepEqual(it.applied.map(({ node, text }) => [node, text]), [
    ["10.0.0.2", CONFIG.replace("abc", "bad")],
    ["10.0.0.2", CHANGED],
  ]);
});

Deno.test("talosctl edit sets Session.isEditing only while the editor runs", async () => {
  await using it = await setUp();
  let session: Session | undefined;
  const states: (boolean | undefined)[] = [];
  const output = { out: () => {}, err: () => {} };
  const host = {
    ...denoHost({ HOME: it.home.path, TALOSCONFIG: it.home.at("cluster") }, output),
    edit: () => Promise.resolve(states.push(session?.isEditing) - 1),
  };
  const program = talosctl(output, host, (opened) => session = opened);
  assert.equal(await execute(program, ["edit", "mc"], output), 0);
  assert.deepEqual([...states, session?.isEditing], [true, false]);
});

Deno.test("talosctl patch names the remaining nodes and exits with code 130 when interrupted", async () => {
  let session: Session | undefined;
  await using it = await setUp(["10.0.0.2", "10.0.0.3"], undefined, () => session?.interrupt());
  const errors: string[] = [];
  const output = { out: () => {}, err: (text: string) => void errors.push(text) };
  const host = denoHost({ HOME: it.home.path, TALOSCONFIG: it.home.at("cluster") }, output);
  const program = talosctl(output, host, (opened) => session = opened);
  assert.equal(await execute(program, ["patch", "mc", "-p", PATCH], output), 130);
  assert.equal(it.applied.length, 1);
  assert.match(errors.join(""), /Not started: 10\.0\.0\.3\nStopped: .*\n$/);
});

testUnless(
  missing,
  "talosctl edit stops when a rejected text is saved unchanged, and keeps the file",
  async () => {
    await using it = await setUp();
    const run = await it.run(["edit", "mc"], `sed -i 's/abc/bad/' "$1"`, "true");
    assert.equal(run.code, 1);
    assert.ok(run.stderr.includes(NODE_ERROR), run.stderr);
    const path = /your edits were saved to "(.*)"/.exec(run.stderr)?.[1] ?? "";
    assert.ok((await Deno.readTextFile(path)).endsWith(CONFIG.replace("abc", "bad")));
    await Deno.remove(dirname(path), { recursive: true });
    assert.equal(it.applied.length, 1);
  },
);

testUnless(missing, "talosctl edit keeps a change that another client made meanwhile", async () => {
  await using it = await setUp();
  const concurrentEdit = `sed 's/# ours/# theirs/' "$1" > ${it.home.at("concurrent.yaml")}`;
  const run = await it.run(["edit", "mc", "v1alpha1"], `${concurrentEdit}; ${REPLACE}`);
  assert.equal(run.code, 1);
  assert.match(run.stderr, /configuration on 127\.0\.0\.1 changed while the editor was open/);
  const path = /your edits were saved to "(.*)"/.exec(run.stderr)?.[1] ?? "";
  assert.ok((await Deno.readTextFile(path)).endsWith(CHANGED));
  await Deno.remove(dirname(path), { recursive: true });
  assert.deepEqual(it.applied, []);
});

for (
  const { what, edit, says } of [
    {
      what: "the file is unchanged",
      edit: "true",
      says: "Nothing to apply: no changes detected.\n",
    },
    { what: "the file is empty", edit: `: > "$1"`, says: "Nothing to apply: the file is empty.\n" },
    {
      what: "the file has only comments",
      edit: `grep '^#' "$1" > x; cp x "$1"`,
      says: "Nothing to apply: the file is empty.\n",
    },
  ]
) {
  testUnless(missing, `talosctl edit skips the apply when ${what}`, async () => {
    await using it = await setUp();
    assert.deepEqual(await it.run(["edit", "mc"], edit), { code: 0, stdout: says, stderr: "" });
    assert.deepEqual(it.applied, []);
  });
}

testUnless(missing, "talosctl edit fails if the editor fails", async () => {
  await using it = await setUp();
  const run = await it.run(["edit", "mc"], `${REPLACE}; exit 3`);
  assert.equal(run.code, 1);
  assert.match(run.stderr, /^Cannot edit: the editor "sh .*" exited with code 3\n$/);
  assert.deepEqual(it.applied, []);
});

testUnless(missing, "talosctl edit names the variables to set if there is no editor", async () => {
  await using it = await setUp();
  const run = await it.run(["edit", "mc"], "exit 127");
  assert.match(
    run.stderr,
    /^Cannot edit: editor "sh .*" not found; set TALOS_EDITOR or EDITOR\n$/,
  );
});

testUnless(missing, "talosctl edit edits one node after the other", async () => {
  await using it = await setUp(["10.0.0.2", "10.0.0.3"]);
  assert.equal((await it.run(["edit", "mc"], REPLACE, REPLACE)).code, 0);
  assert.deepEqual(it.applied.map(({ node }) => node), ["10.0.0.2", "10.0.0.3"]);
  assert.match(await it.seen(2), /for node 10\.0\.0\.3\n/);
});

for (const name of ["edit", "patch"]) {
  testUnless(missing, `talosctl ${name} rejects other resource types`, async () => {
    await using it = await setUp();
    const run = await it.run([name, "services", ...(name === "patch" ? ["-p", "[]"] : [])]);
    assert.equal(run.code, 1);
    assert.match(run.stderr, /^Cannot change "services": only machineconfig is editable\n/);
  });
}

const PATCH = '[{"op": "replace", "path": "/machine/token", "value": "xyz"}]';

testUnless(missing, "talosctl patch changes only the affected line on every node", async () => {
  await using it = await setUp(["10.0.0.2", "10.0.0.3"]);
  const run = await it.run(["patch", "mc", "--immediate", "-p", PATCH]);
  assert.deepEqual(run, {
    code: 0,
    stdout: "patched mc on node 10.0.0.2\npatched mc on node 10.0.0.3\n",
    stderr: "10.0.0.2: odd\n10.0.0.3: odd\nDone: finished on 2 nodes, " +
      "and the health checks passed.\n",
  });
  assert.deepEqual(
    it.applied,
    ["10.0.0.2", "10.0.0.3"].map((node) => ({
      node,
      text: CHANGED,
      immediate: true,
      onReboot: false,
    })),
  );
});

Deno.test("talosctl patch keeps a concurrent change to the second node", async () => {
  let concurrentFile = "";
  const concurrent = CONFIG.replace("# ours", "# theirs");
  const onApply = () => Deno.writeTextFileSync(concurrentFile, concurrent);
  await using it = await setUp(["10.0.0.2", "10.0.0.3"], undefined, onApply);
  concurrentFile = it.home.at("concurrent.yaml");
  assert.equal((await it.run(["patch", "mc", "-p", PATCH])).code, 0);
  assert.deepEqual(it.applied.map(({ text }) => text), [CHANGED, concurrent.replace("abc", "xyz")]);
});

testUnless(missing, "talosctl patch and edit print the warnings about new values", async () => {
  await using it = await setUp(["10.0.0.2"]);
  const registries = "{mirrors: {docker.io: {endpoints: ['10.0.0.7:5000']}}}";
  const text =
    "no scheme given, so https://10.0.0.7:5000 is used; add http:// if the mirror does not use TLS";
  const warning = `warning: machine.registries.mirrors["docker.io"].endpoints[0]: ${text}\n`;
  const patch = `{machine: {type: join, registries: ${registries}}, cluster: {}}`;
  const patched = await it.run(["patch", "mc", "-p", patch]);
  assert.deepEqual([patched.code, patched.stderr], [0, warning]);
  const lines = `    type: join\n    registries: ${registries}\ncluster: {}`;
  const edited = await it.run(["edit", "mc"], `cat >> "$1" <<'END'\n${lines}\nEND\n`);
  assert.deepEqual([edited.code, edited.stderr], [0, warning]);
});

testUnless(missing, "talosctl patch and edit change a pending configuration", async () => {
  const next = CONFIG.replace("# ours", "# next");
  await using it = await setUp(["10.0.0.2"], next);
  for (const mode of [["--on-reboot"], []]) {
    const run = await it.run(["patch", "mc", ...mode, "-p", PATCH]);
    assert.equal(run.code, 0, run.stderr);
    assert.equal(run.stderr, "10.0.0.2: patching the configuration saved for the next boot\n");
    assert.equal(it.applied.at(-1)?.text, next.replace("abc", "xyz"));
  }
  await it.run(["patch", "mc", "--immediate", "-p", PATCH]);
  assert.equal(it.applied.at(-1)?.text, CHANGED);
  await it.run(["edit", "mc", "--on-reboot"], REPLACE);
  assert.equal(it.applied.at(-1)?.text, next.replace("abc", "xyz"));
  assert.match(
    await it.seen(1),
    /^# Editing .* for node 10\.0\.0\.2 \(saved for the next boot\)\n/,
  );
});

Deno.test("talosctl patch --mode selects when a change is applied, as in later Talos versions", async () => {
  await using it = await setUp(["10.0.0.2"]);
  for (const mode of ["no-reboot", "staged", "reboot"]) {
    await it.run(["patch", "mc", "--mode", mode, "-p", PATCH]);
  }
  assert.deepEqual(it.applied.map(({ immediate, onReboot }) => [immediate, onReboot]), [
    [true, false],
    [false, true],
    [false, false],
  ]);
});

testUnless(
  missing,
  "talosctl patch reads YAML from a file and reports the node that rejects it",
  async () => {
    await using it = await setUp(["10.0.0.9", "10.0.0.3"]);
    await Deno.writeTextFile(it.home.at("p.yaml"), "- op: remove\n  path: /machine/token\n");
    const args = ["patch", "machineconfig", "v1alpha1", "--on-reboot", "--patch-file", "p.yaml"];
    const run = await it.run(args);
    assert.equal(run.code, 1);
    assert.equal(run.stdout, "patched machineconfig on node 10.0.0.3\n");
    assert.match(
      run.stderr,
      new RegExp(`^10\\.0\\.0\\.9: ${NODE_ERROR}\n`),
    );
    assert.ok(it.applied.every(({ onReboot, immediate }) => onReboot && !immediate));
  },
);

testUnless(
  missing,
  "talosctl patch skips patches without a change and does not send invalid ones",
  async () => {
    await using it = await setUp();
    const same = await it.run(["patch", "mc", "-p", PATCH.replace("xyz", "abc")]);
    assert.deepEqual([same.code, same.stdout], [0, "Nothing to apply: no changes detected.\n"]);
    const invalid = await it.run(["patch", "mc", "-p", PATCH.replace("/token", "/no/such")]);
    assert.equal(invalid.code, 1);
    assert.match(invalid.stderr, /^Cannot apply patch: /);
    for (const flags of [[], ["-p", PATCH, "--patch-file", "x"]]) {
      const usage = await it.run(["patch", "mc", ...flags]);
      assert.match(
        usage.stderr,
        /^specify exactly one of --patch and --patch-file/,
      );
    }
    assert.deepEqual(it.applied, []);
  },
);

Deno.test("talosctl patch applies repeated patches in their order, as one change", async () => {
  await using it = await setUp(["10.0.0.2"]);
  const patches = ["{machine: {token: first, type: join}}", "{machine: {token: second}}"];
  const files = ["1.yaml", "2.yaml"];
  for (const [i, file] of files.entries()) await Deno.writeTextFile(it.home.at(file), patches[i]!);
  for (const [name, values] of [["-p", patches], ["--patch-file", files]] as const) {
    const run = await it.run(["patch", "mc", ...values.flatMap((value) => [name, value])]);
    assert.equal(run.code, 0, run.stderr);
  }
  const wanted = `${CONFIG.replace("abc", "second")}    type: join\n`;
  assert.deepEqual(it.applied.map(({ text }) => text), [wanted, wanted]);
});

Deno.test("talosctl patch --dry-run shows the diff and the reason for a rejection", async () => {
  await using it = await setUp(["10.0.0.2"]);
  const fine = await it.run(["patch", "mc", "--immediate", "--dry-run", "-p", PATCH]);
  assert.deepEqual(fine, {
    code: 0,
    stdout: "10.0.0.2:\n@@ -1 +1 @@\n-abc\n+https://******@xyz\n",
    stderr: "10.0.0.2: odd\n",
  });
  const refused = await it.run(["patch", "mc", "--dry-run", "-p", PATCH.replace("xyz", "refused")]);
  assert.equal(refused.code, 1);
  assert.match(
    refused.stderr,
    /\n10\.0\.0\.2: the change would be rejected: this node keeps nothing\n$/,
  );
  await Deno.writeTextFile("same.yaml", CONFIG);
  const same = await it.run(["apply-config", "--immediate", "--dry-run", "-f", "same.yaml"]);
  assert.deepEqual([same.code, same.stdout], [0, "10.0.0.2: no changes\n"]);
  assert.deepEqual([it.applied, it.tried], [[], []]);
});

Deno.test("talosctl patch --try applies a change on trial, and apply-config --confirm keeps it", async () => {
  await using it = await setUp(["10.0.0.2"]);
  const run = await it.run(["patch", "mc", "--try", "--timeout", "90s", "-p", PATCH]);
  assert.equal(run.code, 0);
  assert.match(run.stderr, /unless you run 'talosctl apply-config --confirm'/);
  assert.deepEqual(await it.run(["apply-config", "--confirm"]), {
    code: 0,
    stdout: "",
    stderr: "10.0.0.2: the configuration change was confirmed\n",
  });
  assert.deepEqual([it.applied, it.tried], [[], ["tried for 90 s", "confirmed"]]);
  for (
    const [flag, says] of [["--on-reboot", /--on-reboot cannot be used together/], [
      "--dry-run",
      /cannot be used together/,
    ]] as const
  ) {
    const invalid = await it.run(["patch", "mc", "--try", flag, "-p", PATCH]);
    assert.match(invalid.stderr, says);
  }
});

Deno.test("talosctl apply-config and validate can parse the output of talosctl get machineconfig", async () => {
  await using it = await setUp(["10.0.0.2"]);
  for (const format of ["yaml", "json"]) {
    const { stdout } = await it.run(["get", "mc", "-o", format]);
    await Deno.writeTextFile("saved", stdout);
    const run = await it.run(["apply-config", "-f", "saved"]);
    assert.deepEqual(run, {
      code: 0,
      stdout: "",
      stderr: "10.0.0.2: the configuration is accepted\n",
    });
    const { stderr } = await it.run(["validate", "-m", "metal", "-c", "saved"]);
    assert.match(stderr, /cluster/, "it complains about the missing section only");
    assert.doesNotMatch(stderr, /missing "kind"/);
  }
  const { stderr } = await it.run(["apply-config", "--immediate", "-f", "saved"]);
  assert.equal(stderr, "10.0.0.2: odd\n10.0.0.2: the configuration is accepted\n");
  assert.equal(it.applied[0]?.text, CONFIG);
  assert.match(it.applied[1]?.text ?? "", /^version: v1alpha1\nmachine:\n {2}token: abc\n$/);
});
