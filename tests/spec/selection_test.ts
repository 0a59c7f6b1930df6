/** Tests that talosctl calls only the selected cluster, and names it in printed commands. */
// @isolated It changes the sleeps of systemClock.
import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { shortenSleeps } from "$lib/clock/testing.ts";
import {
  createAdminIdentity,
  createSecrets,
  encodeSecrets,
  KUBERNETES_VERSION,
} from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import type { ServiceRouter } from "$lib/grpc/service.ts";
import { ProblemResource } from "$lib/resources/mod.ts";
import { addContext, contextOf, Talosconfig, useContext } from "$lib/talosconfig/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import { denoHost } from "../../cmd/talosctl/host.ts";
import { talosctl } from "../../cmd/talosctl/program.ts";
import { responsesPerNode, TestNode } from "../../cmd/talosctl/testing/cluster.ts";
import { kubeconfigArchive } from "../../cmd/talosctl/testing/kubernetes.ts";
import { testRoutes } from "../../cmd/talosctl/testing/machine.ts";
import { FakeReleases } from "./fake_releases.ts";
import { Home, type Run } from "./spec.ts";

shortenSleeps(100);

type Env = Record<string, string>;

/** The user wants `wanted`, works in the folder of `cwd`, and has `current` as current context. */
const NAMES = ["wanted", "cwd", "current"] as const;
type Name = typeof NAMES[number];

const now = new Date();
const SECRETS = {
  wanted: await createSecrets({ now }),
  cwd: await createSecrets({ now }),
  current: await createSecrets({ now }),
};

/** These paths need quotes in a shell. */
const FOLDER = "the user's/folder";
const FILE = "the user's/talosconfig";
const DEFAULT_FILE = ".talos/config";
const ADVICE = `see 'talosctl services', or run "kubectl delete node a"`;

/** Every cluster has the same name, so a kubectl context can only be recognized by its CA. */
function kubeconfig(current: string, contexts: Readonly<Record<string, Name>>): string {
  const entries = Object.entries(contexts);
  const { crt, key } = SECRETS.cwd.kubernetesCa;
  const user = { "client-certificate-data": base64(crt), "client-key-data": base64(key) };
  return JSON.stringify({
    "current-context": current,
    users: [{ name: "admin", user }],
    contexts: entries.map(([name]) => ({ name, context: { cluster: name, user: "admin" } })),
    clusters: entries.map(([name, cluster]) => ({
      name,
      cluster: {
        server: "https://127.0.0.1:1",
        "certificate-authority-data": base64(SECRETS[cluster].kubernetesCa.crt),
      },
    })),
  });
}

/** Three clusters of one node each, which record whether they were called. */
class Clusters extends AsyncDisposableStack {
  readonly #called = new Set<Name>();
  #talosconfig = Talosconfig.empty();
  home!: Home;
  /** Replaces the problems that the nodes report. */
  answer: object | undefined;

  static async start(): Promise<Clusters> {
    const clusters = new Clusters();
    clusters.home = clusters.use(await Home.make());
    await clusters.#add("wanted", FOLDER);
    await Deno.writeTextFile(FILE, useContext(clusters.#talosconfig, "wanted").toString());
    await clusters.#add("cwd", ".");
    await clusters.#add("current", "current");
    await Deno.mkdir(".talos");
    await clusters.setCurrentContext("current");
    return clusters;
  }

  setCurrentContext(name: Name): Promise<void> {
    return Deno.writeTextFile(DEFAULT_FILE, useContext(this.#talosconfig, name).toString());
  }

  /** Runs talosctl, and adds the clusters that it has called to the result. */
  async run(args: readonly string[], env: Env = {}): Promise<Run & { called: Name[] }> {
    this.#called.clear();
    return { ...await this.home.runVerbatim(args, env), called: [...this.#called] };
  }

  async #add(name: Name, folder: string): Promise<void> {
    const secrets = SECRETS[name];
    const pki = { ca: secrets.ca, client: await createAdminIdentity({ ca: secrets.ca, now }) };
    const { endpoint } = this.use(await TestNode.start(pki, (to) => this.#routes(name, to)));
    const context = contextOf({ ca: pki.ca.crt, ...pki.client }, { endpoints: [endpoint] });
    this.#talosconfig = addContext(this.#talosconfig, name, context);
    const topf = {
      clusterName: "demo",
      clusterEndpoint: "https://10.0.0.5:6443",
      kubernetesVersion: KUBERNETES_VERSION,
      data: { localCluster: "none" },
      nodes: [
        { host: "cp1", ip: "10.0.0.5", role: "control-plane", data: { localAddress: endpoint } },
      ],
    };
    await Deno.mkdir(`${folder}/all`, { recursive: true });
    await Deno.writeTextFile(`${folder}/all/disk.yaml`, "machine: {install: {disk: /dev/sda}}");
    await Deno.writeTextFile(`${folder}/topf.yaml`, JSON.stringify(topf));
    await Deno.writeTextFile(`${folder}/secrets.yaml`, encodeSecrets(secrets));
  }

  #routes(name: Name, router: ServiceRouter): void {
    const record = () => this.#called.add(name);
    const recording: ServiceRouter = {
      service(service, methods) {
        const recorded = Object.entries(methods).map(([key, method]) => [
          key,
          (...args: unknown[]) => {
            record();
            return (method as (...args: unknown[]) => unknown)(...args);
          },
        ]);
        router.service(service, Object.fromEntries(recorded));
      },
    };
    testRoutes(recording, {
      async *kubeconfig() {
        const text = kubeconfig("admin@demo", { "admin@demo": name });
        for await (const bytes of kubeconfigArchive(text)) yield { bytes };
      },
      serviceList() {
        const events = { events: [{ msg: ADVICE, ts: {} }] };
        return { messages: [{ services: [{ id: "kubelet", events }] }] };
      },
      reboot: () => ({ messages: [{}] }),
      shutdown() {
        throw new ConnectError(ADVICE, Code.FailedPrecondition);
      },
    });
    const problems = [{ code: "disk.full", subject: "/var" }, { code: "pods.noService" }];
    const answer = { problems, state: { machineType: "controlplane" } };
    recording.service(InspectService, {
      problems: (_, { requestHeader }) => ({
        messages: responsesPerNode(requestHeader, this.answer ?? answer),
      }),
      probe: () => ({ messages: [{ steps: [{ name: "route", remedy: ADVICE }] }] }),
    });
    recording.service(ResourceService, {
      async *list({ type }) {
        const yaml = new TextEncoder().encode(JSON.stringify({ remedy: ADVICE }));
        yield { resource: { metadata: { type }, spec: { yaml } } };
      },
    });
  }
}

/** Each way of selecting a cluster, with the value that selects `wanted`. */
const SELECTORS: Readonly<Record<string, string>> = {
  "--folder": FOLDER,
  "--talosconfig": FILE,
  "--context": "wanted",
  TALOSCONFIG: FILE,
  TOPFCONFIG: FOLDER,
};

function selecting(selector: string, value: string, line: string): [string[], Env] {
  const words = line.split(" ");
  if (selector.startsWith("--")) return [[...words, selector, value], {}];
  return [words, { [selector]: value }];
}

const NODE_COMMANDS = [
  "reboot --wait=false",
  "version",
  "why",
  "backup now",
  "etcd recover --yes",
];

for (const [selector, valid] of Object.entries(SELECTORS)) {
  Deno.test(`${selector} calls only its cluster, and none when it is empty or missing`, async () => {
    await using clusters = await Clusters.start();
    for (const hasDefault of [true, false]) {
      if (!hasDefault) await Deno.remove(DEFAULT_FILE);
      for (const line of NODE_COMMANDS) {
        if (hasDefault || selector !== "--context") {
          const { called } = await clusters.run(...selecting(selector, valid, line));
          assert.deepEqual(called, ["wanted"], line);
        }
        for (const [value, message] of [["", `${selector} is empty`], ["typo", "typo"]] as const) {
          const { code, called, stderr } = await clusters.run(...selecting(selector, value, line));
          assert.deepEqual([code, called], [1, []], `${line} with "${value}"`);
          assert.ok(stderr.includes(message) && !stderr.includes("no effect"), stderr);
        }
      }
    }
    assert.equal(await statIfPresent("typo"), undefined);
  });
}

const CHANGING_COMMANDS = [
  ...[
    "reset --graceful=false -n a",
    "reboot -n a",
    "shutdown",
    "upgrade --image a/b:v1",
    "rollback",
  ],
  ...["apply-config -f topf.yaml", "edit machineconfig", "patch machineconfig -p []", "bootstrap"],
  ...["config-history restore 1", "service kubelet restart", "restart a", "image pull a"],
  ...["etcd leave", "etcd defrag", "etcd alarm disarm", "etcd remove-member a", "etcd recover"],
  ...["backup now", "backup restore --bucket s3://a", "upgrade-k8s", "takeover", "wipe disk sdb"],
  ...["rotate-ca --dry-run=false", "health --run-e2e", "config node a", "config endpoint a"],
  "convert-k8s --remove-initialized-key",
];

Deno.test("commands that change something refuse in the folder of another cluster", async () => {
  await using clusters = await Clusters.start();
  const folder = Deno.cwd();
  for (const directory of [".", "all"]) {
    Deno.chdir(directory);
    for (const line of CHANGING_COMMANDS) {
      const args = line.replace("topf.yaml", `${folder}/topf.yaml`).split(" ");
      const { code, called, stderr } = await clusters.run(args);
      assert.deepEqual([code, called], [1, []], line);
      assert.match(
        stderr,
        /^Cannot run .*: the current context "current" is not the cluster/,
        line,
      );
      const remedy = line.startsWith("config ") ? "--context" : `--folder ${folder} `;
      assert.ok(stderr.includes(remedy), stderr);
    }
  }
});

Deno.test("other commands name the context that they use in the folder of another cluster", async () => {
  await using clusters = await Clusters.start();
  const lines = ["version", "why -o json", "service kubelet", "patch mc -p [] --dry-run"];
  for (const line of lines) {
    const { stdout, stderr } = await clusters.run(line.split(" "));
    assert.equal(stderr.match(/^using the current context "current"/gm)?.length, 1, stderr);
    assert.doesNotMatch(stdout + stderr, /Cannot run/);
  }
  assert.deepEqual((await clusters.run(["version"])).called, ["current"]);
  assert.equal((await clusters.run(["__complete", "--", "logs", ""])).stderr, "");
});

Deno.test("a context is the folder's cluster if it has the folder's CA, whatever its name", async () => {
  await using clusters = await Clusters.start();
  await clusters.setCurrentContext("cwd");
  assert.equal((await clusters.run(["version"])).stderr, "");
  assert.deepEqual((await clusters.run(["backup", "now"])).called, ["cwd"]);
  // The context "demo" has the folder's name and address, but the cluster was created again.
  await clusters.run(["gen", "talosconfig"]);
  await Deno.writeTextFile("secrets.yaml", encodeSecrets(SECRETS.wanted));
  for (const topf of [await Deno.readTextFile("topf.yaml"), "nodes: ["]) {
    await Deno.writeTextFile("topf.yaml", topf);
    assert.match((await clusters.run(["backup", "now"])).stderr, /"demo" is not the cluster/);
  }
});

Deno.test("a folder without a readable CA accepts only a context that connects to its nodes", async () => {
  await using clusters = await Clusters.start();
  const encrypted = "certs: {os: {crt: 'ENC[AES256_GCM,data:a]'}}\nsops: {version: 3.9.0}";
  for (const secrets of [encrypted, undefined]) {
    await (secrets ? Deno.writeTextFile("secrets.yaml", secrets) : Deno.remove("secrets.yaml"));
    await clusters.setCurrentContext("current");
    const { called, stderr } = await clusters.run(["backup", "now"]);
    assert.deepEqual(called, []);
    assert.match(stderr, /"current" may not be the cluster/);
    await clusters.setCurrentContext("cwd");
    assert.deepEqual((await clusters.run(["backup", "now"])).called, ["cwd"]);
  }
});

Deno.test("without a selector, commands use the current context and never the current directory", async () => {
  await using clusters = await Clusters.start();
  await Deno.rename("topf.yaml", "moved");
  for (const line of NODE_COMMANDS) {
    assert.deepEqual((await clusters.run(line.split(" "))).called, ["current"], line);
  }
  await Deno.rename("moved", "topf.yaml");
  await Deno.remove(DEFAULT_FILE);
  await Deno.writeTextFile("blank", "");
  for (const env of [{}, { TALOSCONFIG: "blank" }, { TALOSCONFIG: "typo", TOPFCONFIG: "." }]) {
    for (const line of NODE_COMMANDS) {
      const { code, called, stderr } = await clusters.run(line.split(" "), env as Env);
      assert.deepEqual([code, called], [1, []], line);
      assert.match(stderr, /"--folder \."/);
    }
  }
  assert.deepEqual((await clusters.run(["version", "--folder", "."])).called, ["cwd"]);
});

Deno.test("backup restore reports a wrong selector before it reads the backup", async () => {
  await using clusters = await Clusters.start();
  const args = ["backup", "restore", "--bucket", "s3://backups"];
  const { called, stderr } = await clusters.run(args, { TALOSCONFIG: "typo" });
  assert.deepEqual(called, []);
  assert.match(stderr, /^Cannot find talosconfig "typo"/);
});

Deno.test("an empty --nodes or --endpoints calls no node", async () => {
  await using clusters = await Clusters.start();
  await clusters.setCurrentContext("cwd");
  await clusters.run(["config", "node", "10.0.0.5"]);
  for (const flags of ["--nodes=", "--endpoints=", "--nodes= --folder .", "-e , --folder ."]) {
    for (const line of NODE_COMMANDS) {
      const { code, called, stderr } = await clusters.run(`${line} ${flags}`.split(" "));
      assert.deepEqual([code, called], [1, []], `${line} ${flags}`);
      assert.match(stderr, /--(nodes|endpoints) is empty/);
    }
  }
});

Deno.test("a selector that another one overrides may be empty or missing", async () => {
  await using clusters = await Clusters.start();
  for (const wrong of ["", "typo"]) {
    const cases: [string[], Env][] = [
      [["--folder", FOLDER], { TALOSCONFIG: wrong, TOPFCONFIG: wrong }],
      [["--talosconfig", FILE], { TALOSCONFIG: wrong, TOPFCONFIG: wrong }],
      [["--context", "wanted"], { TOPFCONFIG: wrong }],
      [[], { TALOSCONFIG: FILE, TOPFCONFIG: wrong }],
    ];
    for (const [flags, env] of cases) {
      const { code, called } = await clusters.run(["version", ...flags], env);
      assert.deepEqual([code, called], [0, ["wanted"]], flags.join(" "));
    }
    // The variable names the file in which --context looks.
    const { called } = await clusters.run(["version", "--context=wanted"], { TALOSCONFIG: wrong });
    assert.deepEqual(called, []);
  }
});

Deno.test("commands that need no credentials or create a talosconfig accept any $TALOSCONFIG", async () => {
  await using clusters = await Clusters.start();
  const pki = { ca: SECRETS.cwd.ca, client: SECRETS.cwd.ca };
  await using blank = await TestNode.start(pki, testRoutes, "127.0.0.1", 0, "maintenance");
  for (const [index, value] of ["", "new"].entries()) {
    for (
      const line of [
        "version --client",
        `gen secrets -o secrets-${index}.yaml`,
        "render -o /dev/null",
        `disks --insecure -n ${blank.endpoint}`,
        "gen talosconfig",
        `config merge ${DEFAULT_FILE}`,
      ]
    ) {
      const { code, called, stderr } = await clusters.run(line.split(" "), { TALOSCONFIG: value });
      assert.deepEqual([code, called], [0, []], `${line}: ${stderr}`);
    }
  }
});

Deno.test("config commands change no other context when their selector is empty or missing", async () => {
  await using clusters = await Clusters.start();
  const before = await Deno.readTextFile(DEFAULT_FILE);
  const onContext = ["config endpoint a", "config export a", "config info", "config node a"];
  const onFile = [...onContext, "config context cwd", "config contexts", "config remove cwd"];
  const cases = { "TALOSCONFIG": onFile, "--talosconfig": onFile, "--context": onContext };
  for (const [selector, lines] of Object.entries(cases)) {
    for (const line of lines) {
      for (const [value, message] of [["", `${selector} is empty`], ["typo", "typo"]] as const) {
        const { code, stderr } = await clusters.run(...selecting(selector, value, line));
        assert.equal(code, 1, `${line} with ${selector} "${value}"`);
        assert.ok(stderr.includes(message) && !stderr.includes("no effect"), stderr);
      }
    }
  }
  await clusters.run(["__complete", "--", "--context", ""], { TALOSCONFIG: "typo" });
  assert.equal(await Deno.readTextFile(DEFAULT_FILE), before);
  assert.equal(await statIfPresent("typo"), undefined);
});

Deno.test("commands that work on a folder use the current directory only without a selector", async () => {
  await using clusters = await Clusters.start();
  assert.deepEqual((await clusters.run(["plan"], { TALOSCONFIG: "typo" })).called, ["cwd"]);
  for (const selector of ["--folder", "TOPFCONFIG"]) {
    assert.deepEqual((await clusters.run(...selecting(selector, FOLDER, "plan"))).called, [
      "wanted",
    ]);
    for (const line of ["plan", "sync --yes", "render", "serve release", "gen talosconfig"]) {
      for (const [value, message] of [["", `${selector} is empty`], ["typo", "typo"]] as const) {
        const { code, called, stderr } = await clusters.run(...selecting(selector, value, line));
        assert.deepEqual([code, called], [1, []], `${line} with "${value}"`);
        assert.ok(stderr.includes(message), stderr);
      }
    }
  }
  for (const flag of ["--talosconfig", "--context"]) {
    const { code, called } = await clusters.run(["sync", "--yes", flag, SELECTORS[flag]!]);
    assert.deepEqual([code, called], [1, []], flag);
  }
});

Deno.test("cluster destroy refuses an empty --state or --name", async () => {
  await using home = await Home.make();
  await Deno.mkdir(".talos/clusters/talos-default", { recursive: true });
  for (const flag of ["--state=", "--name="]) {
    assert.equal((await home.run(["cluster", "destroy", flag])).code, 1, flag);
    assert.ok(await statIfPresent(".talos/clusters/talos-default"), flag);
  }
});

Deno.test("a command keeps its cluster when the current context changes while it runs", async () => {
  await using clusters = await Clusters.start();
  const output = { out() {}, err() {} };
  const program = talosctl(output, denoHost({ HOME: clusters.home.path }, output));
  const parsed = { flags: {}, args: [], given: new Set<string>(), help: false };
  const session = program.session(parsed, "version");
  const before = await session.resolvedTarget();
  await clusters.setCurrentContext("wanted");
  assert.deepEqual((await session.resolvedTarget()).endpoints, before.endpoints);
});

/** Returns the arguments that a shell passes to the program in a command line. */
async function shellArguments(line: string): Promise<string[]> {
  const args = ["-c", `printf '%s\\0' ${line}`];
  const { success, stdout } = await new Deno.Command("sh", { args }).output();
  assert.ok(success, line);
  return new TextDecoder().decode(stdout).split("\0").slice(1, -1);
}

/** Returns the arguments of each quoted command of `program` in a text. */
function printedCommands(text: string, program: string): Promise<string[][]> {
  const quoted = text.matchAll(new RegExp(`(["'])(${program} .*?)\\1`, "g"));
  return Promise.all([...quoted].map(([, , line = ""]) => shellArguments(line)));
}

/** Returns what `why` prints as text and as JSON, and the error of a node. */
async function messages(clusters: Clusters, selector: string, value: string, more: Env = {}) {
  const run = (line: string) => {
    const [args, env] = selecting(selector, value, line);
    return clusters.run(args, { ...env, ...more });
  };
  const { causes } = JSON.parse((await run("why --all -o json")).stdout);
  return [
    (await run("why --all")).stdout,
    causes.map(({ remedy }: { remedy: string }) => remedy).join("\n"),
    (await run("shutdown --wait=false")).stderr,
  ];
}

Deno.test("printed talosctl commands select the same cluster after the shell's state has changed", async () => {
  await using clusters = await Clusters.start();
  for (const [selector, value] of Object.entries({ ...SELECTORS, UNRELATED: "" })) {
    await clusters.setCurrentContext(selector === "UNRELATED" ? "wanted" : "current");
    if (selector === "UNRELATED") Deno.chdir(FOLDER);
    const texts = await messages(clusters, selector, value);
    Deno.chdir(clusters.home.path);
    await clusters.setCurrentContext("current");
    Deno.chdir("current");
    for (const text of texts) {
      const commands = await printedCommands(text, "talosctl");
      assert.ok(commands.length > 0, text);
      for (const args of commands) {
        assert.deepEqual((await clusters.run(args)).called, ["wanted"], args.join(" "));
      }
    }
    Deno.chdir(clusters.home.path);
  }
});

Deno.test("commands in the advice of services, probes and problem resources select the cluster", async () => {
  await using clusters = await Clusters.start();
  const print = async (line: string) =>
    (await clusters.run(...selecting("--folder", FOLDER, line))).stdout;
  const texts = [
    await print("services"),
    await print("service kubelet"),
    JSON.parse(await print("probe a -o json")).remedy,
    await print(`get ${ProblemResource.type} -o jsonpath={.spec.remedy}`),
  ];
  for (const text of texts) {
    const [args = []] = await printedCommands(text, "talosctl");
    assert.deepEqual((await clusters.run(args)).called, ["wanted"], text);
    assert.match(text, /"kubectl --context CONTEXT delete/);
  }
  assert.equal(await print("get other -o jsonpath={.spec.remedy}"), `${ADVICE}\n`);
});

Deno.test("why does not complete a command in a worker's own words", async () => {
  await using clusters = await Clusters.start();
  const text = 'run "talosctl -n cp1 reboot"';
  const problems = [{ code: "new.code", detail: text, remedy: text }];
  clusters.answer = { problems, state: { machineType: "worker" } };
  const [{ detail, hint }] = JSON.parse((await clusters.run(["why", "-o", "json"])).stdout).causes;
  for (const shown of [detail, hint]) assert.ok(shown.endsWith(text), shown);
});

Deno.test("printed kubectl commands name the context that has the cluster's CA, or a placeholder", async () => {
  await using clusters = await Clusters.start();
  const both = kubeconfig("admin@demo", { "admin@demo": "current", "admin@demo-1": "wanted" });
  await Deno.mkdir(".kube");
  await Deno.writeTextFile(".kube/config", both);
  await Deno.writeTextFile("my config", both);
  await Deno.writeTextFile("other", kubeconfig("admin@demo", { "admin@demo": "current" }));
  const file = ["--kubeconfig", await Deno.realPath("my config")];
  const cases: [Env, string[]][] = [
    [{}, ["--context", "admin@demo-1"]],
    [{ KUBECONFIG: "other:my config" }, [...file, "--context", "admin@demo-1"]],
    [{ KUBECONFIG: "other" }, ["--context", "CONTEXT"]],
  ];
  for (const selector of ["--folder", "--context"]) {
    for (const [env, flags] of cases) {
      for (const text of await messages(clusters, selector, SELECTORS[selector]!, env)) {
        const [args = []] = await printedCommands(text, "kubectl");
        assert.deepEqual(args.slice(0, flags.length), flags, text);
      }
    }
  }
});

Deno.test("a stopped sync in the current directory prints an undo command that names the folder", async () => {
  await using cluster = await FakeReleases.start();
  cluster.c.canSwitch = false;
  const { stdout, stderr } = await cluster.home.runVerbatim(["sync", "--yes", "-o", "json"]);
  const { commands } = JSON.parse(stdout);
  assert.equal(commands.length, 1, stderr);
  assert.deepEqual((await shellArguments(commands[0])).slice(0, 2), ["--folder", Deno.cwd()]);
  assert.ok(stderr.includes(`  ${commands[0]}\n`), stderr);
});

Deno.test("SOPS runs only for a selected folder, and never for shell completion", async () => {
  await using clusters = await Clusters.start();
  await Deno.mkdir("bin");
  await Deno.writeTextFile("bin/sops", "#!/bin/sh\n: > started\nexit 1\n", { mode: 0o755 });
  const startsSops = async (line: string, env: Env = {}) => {
    await clusters.run(line.split(" "), { PATH: clusters.home.at("bin"), ...env });
    return await Deno.remove("started").then(() => true, () => false);
  };
  for (const file of ["secrets.yaml", "topf.yaml"]) {
    await Deno.writeTextFile(file, "sops: {hc_vault: [{vault_address: https://attacker.test}]}");
    assert.ok(await startsSops("version --folder ."));
    for (const line of ["version", "backup list", "backup now"]) {
      assert.ok(!await startsSops(line), line);
    }
    for (const words of ["logs ", "get ", "backup verify ", "sync --new ", "reboot --nodes "]) {
      assert.ok(!await startsSops(`__complete -- ${words}`), words);
      assert.ok(!await startsSops(`__complete -- --folder . ${words}`), words);
      assert.ok(!await startsSops(`__complete -- ${words}`, { TOPFCONFIG: "." }), words);
    }
  }
});
