import assert from "node:assert/strict";
import { parseAllDocuments } from "yaml";
import { fileOf114 } from "$lib/config/documents/testing.ts";
import {
  acceptedKeys,
  applyPatch,
  createSecrets,
  encodeConfig,
  generateConfig,
  isOtherCluster,
  type MachineConfig,
  needsReboot,
  parseConfig,
  type SecretsBundle,
  secretsOf,
  validateConfig,
} from "$lib/config/mod.ts";
import { hoursMs, inspectCertificate } from "$lib/pki/mod.ts";
import { ETCD_RESTART } from "$lib/resources/mod.ts";
import { rotateCa, type RotationDeps, secretsIn } from "./ca.ts";
import { withNewSecrets } from "./secrets.ts";
import { casOf, newKey, nextStep, patchFor, replacedSection } from "./steps.ts";

type Section = "machine" | "cluster";

const KUBERNETES = ["cluster", "etcd", "aggregator", "serviceAccount"] as const;
const now = new Date();
const keyOf = (crt: string) => inspectCertificate(crt).fingerprint;

/** Two control planes, a worker, and a worker without machine.ca, as Talos 0.9 generates it. */
class Cluster {
  readonly texts = new Map<string, string>();
  readonly #parsed = new Map<string, MachineConfig>();

  constructor(readonly former: SecretsBundle, readonly next: SecretsBundle) {
    const input = { clusterName: "test", endpoint: "https://10.5.0.2:6443", secrets: former };
    const controlPlane = encodeConfig(generateConfig("controlplane", input));
    const worker = encodeConfig(generateConfig("join", input));
    this.texts.set("10.5.0.2", controlPlane);
    this.texts.set("10.5.0.3", controlPlane);
    this.texts.set("10.5.0.4", worker);
    this.texts.set("10.5.0.5", applyPatch(worker, [{ op: "remove", path: "/machine/ca" }]));
  }

  static async create(): Promise<Cluster> {
    const secrets = await createSecrets({ now });
    return new Cluster(secrets, await withNewSecrets(secrets, ["machine", ...KUBERNETES], { now }));
  }

  config(node: string): MachineConfig {
    const text = this.texts.get(node)!;
    const config = this.#parsed.get(text) ?? parseConfig(text).config!;
    this.#parsed.set(text, config);
    return config;
  }

  to(section: Section) {
    return section === "machine" ? this.next.ca : this.next.kubernetesCa;
  }

  /** Validates and applies a configuration as the node would. */
  apply(node: string, text: string): void {
    const parsed = parseConfig(text);
    const { errors, warnings } = validateConfig(parsed, { mode: "metal" });
    assert.deepEqual([errors, warnings], [[], []]);
    assert.equal(needsReboot(this.config(node), parsed.config!), false);
    assert.ok(!isOtherCluster(this.config(node), parsed.config!));
    this.texts.set(node, text);
  }

  /** Whether each node accepts the certificates that any other may present. */
  trustEachOther(section: Section): boolean {
    const nodes = [...this.texts.keys()].map((node) => this.config(node)[section]);
    const former = section === "machine" ? this.former.ca : this.former.kubernetesCa;
    const issuing = new Set(nodes.map(({ ca }) => keyOf(ca?.crt || former.crt)));
    return nodes.every(({ ca, acceptedCAs = [] }) => {
      const accepted = [ca?.crt || former.crt, ...acceptedCAs.map(({ crt }) => crt)].map(keyOf);
      return [...issuing].every((key) => accepted.includes(key));
    });
  }

  deps(log: string[], changed: () => void = () => {}): RotationDeps {
    return {
      configs: () => Promise.resolve([...this.texts].map(([node, text]) => ({ node, text }))),
      change: async (node, change) => {
        this.apply(node, await Promise.resolve(change(this.texts.get(node)!)));
        changed();
      },
      controlPlanes: ["10.5.0.2", "10.5.0.3"],
      trusted: this.former.ca.crt + this.next.ca.crt,
      status: (node, section) => {
        const accepted = acceptedKeys(this.config(node), section);
        return Promise.resolve({ signedBy: accepted[0] ?? "", accepted, waitingFor: "" });
      },
      restartEtcd: (node) => Promise.resolve(void log.push(`restart etcd on ${node}`)),
      renewPodTokens: (former) => Promise.resolve(void log.push(`renew ${new Set(former).size}`)),
      saveCredentials: (trusted) => Promise.resolve(void log.push(`login for ${trusted}`)),
      say: (line) => void log.push(line),
    };
  }
}

const ORDER = [
  ...["accept 2", "accept 3", "accept 4", "accept 5"],
  ...["issue 2", "issue 3", "issue 4", "issue 5"],
  ...["remove 5", "remove 4", "remove 3", "remove 2"],
];

for (const section of ["machine", "cluster"] as const) {
  Deno.test(`nextStep() replaces the CA of "${section}" in order, and nodes trust each other after every step`, async () => {
    const cluster = await Cluster.create();
    const to = cluster.to(section);
    const done: string[] = [];
    // Each change of one node is followed by an interruption: only the configurations remain.
    for (;;) {
      assert.ok(cluster.trustEachOther(section), done.join(", "));
      const nodes = [...cluster.texts.keys()].map((node) =>
        casOf(node, cluster.config(node), section)
      );
      const step = nextStep(nodes, to.crt);
      if (!step) break;
      const former = nodes.find(({ issuing }) => issuing && keyOf(issuing) !== keyOf(to.crt))
        ?.issuing;
      const node = step.nodes[0]!;
      const patch = patchFor(step.kind, node, { section, to, former });
      cluster.apply(node.node, applyPatch(cluster.texts.get(node.node)!, patch));
      done.push(`${step.kind} ${node.node.slice(-1)}`);
      assert.ok(done.length <= ORDER.length, done.join(", "));
    }
    assert.deepEqual(done, ORDER);
    for (const node of cluster.texts.keys()) {
      const { ca, acceptedCAs } = cluster.config(node)[section];
      assert.deepEqual([ca?.crt, acceptedCAs], [to.crt, undefined]);
      assert.equal(ca?.key, node < "10.5.0.4" ? to.key : "");
    }
  });
}

const OPTIONS = { dryRun: false, timeoutMs: 1_000, signal: new AbortController().signal };

Deno.test("rotateCa() continues after a failure, and has nothing to do afterwards", async () => {
  const cluster = await Cluster.create();
  const options = { ...OPTIONS, keys: [{ section: "machine", to: cluster.next.ca }] } as const;
  let changes = 0;
  const failing = cluster.deps([], () => {
    if (++changes === 6) throw new Error("connection lost");
  });
  await assert.rejects(rotateCa(failing, options), /connection lost/);
  const log: string[] = [];
  await rotateCa(cluster.deps(log, () => void changes++), options);
  assert.equal(changes, ORDER.length);
  // Users need new credentials before nodes get new certificates, and before nodes refuse the old
  // ones.
  const before = (text: string) => log[log.findIndex((line) => line.includes(text)) - 1];
  assert.equal(before("reissuing the certificates"), "login for both");
  assert.equal(before("removing the previous CA"), "login for new");
  const again: string[] = [];
  await rotateCa(cluster.deps(again), options);
  assert.deepEqual(again, ["login for new", "nothing to do: no node trusts any other CA"]);
});

Deno.test("rotateCa() continues for a user who trusts only the new CA, while a control plane has the old one", async () => {
  const cluster = await Cluster.create();
  const options = { ...OPTIONS, keys: [{ section: "machine", to: cluster.next.ca }] } as const;
  const failing = cluster.deps([], () => {
    if (cluster.config("10.5.0.2").machine.ca?.crt === cluster.next.ca.crt) {
      throw new Error("connection lost");
    }
  });
  await assert.rejects(rotateCa(failing, options), /connection lost/);
  assert.equal(cluster.config("10.5.0.3").machine.ca?.crt, cluster.former.ca.crt);
  // "talosctl config new" creates such a context.
  const trusted = cluster.next.ca.crt;
  const controlPlanes = [...cluster.texts].slice(0, 2).map(([node, text]) => ({ node, text }));
  assert.equal(secretsIn(controlPlanes, trusted).ca.key, cluster.next.ca.key);
  await rotateCa({ ...cluster.deps([]), trusted }, options);
  assert.equal(cluster.config("10.5.0.3").machine.ca?.crt, trusted);
});

Deno.test("rotateCa() keeps a setting that another client changes meanwhile", async () => {
  const cluster = await Cluster.create();
  const value = { "audit-log-maxage": "7" };
  const patch = [{ op: "add", path: "/cluster/apiServer/extraArgs", value }] as const;
  let changes = 0;
  const deps = cluster.deps([], () => {
    if (++changes > 1) return;
    cluster.apply("10.5.0.3", applyPatch(cluster.texts.get("10.5.0.3")!, patch));
  });
  await rotateCa(deps, { ...OPTIONS, keys: [{ section: "machine", to: cluster.next.ca }] });
  assert.deepEqual(cluster.config("10.5.0.3").cluster.apiServer?.extraArgs, value);
});

Deno.test("rotateCa() stops when another rotation runs, and nodes still trust each other", async () => {
  const cluster = await Cluster.create();
  const other = await withNewSecrets(cluster.former, ["machine"], { now });
  let changes = 0;
  const deps = cluster.deps([], () => {
    if (++changes > 1) return;
    const node = casOf("10.5.0.3", cluster.config("10.5.0.3"), "machine");
    const patch = patchFor("accept", node, { section: "machine", to: other.ca, former: undefined });
    cluster.apply("10.5.0.3", applyPatch(cluster.texts.get("10.5.0.3")!, patch));
  });
  const options = { ...OPTIONS, keys: [{ section: "machine", to: cluster.next.ca }] } as const;
  await assert.rejects(
    rotateCa(deps, options),
    /another client has changed the CAs on 10\.5\.0\.3/,
  );
  assert.equal(cluster.config("10.5.0.3").machine.acceptedCAs?.[0]?.crt, other.ca.crt);
  assert.ok(cluster.trustEachOther("machine"));
});

Deno.test("rotateCa() succeeds when each change is applied twice, as after a lost response", async () => {
  const cluster = await Cluster.create();
  const deps = cluster.deps([]);
  const change: RotationDeps["change"] = async (node, next) => {
    await deps.change(node, next);
    await deps.change(node, next);
  };
  await rotateCa({ ...deps, change }, {
    ...OPTIONS,
    keys: [{ section: "machine", to: cluster.next.ca }],
  });
  assert.equal(cluster.config("10.5.0.4").machine.acceptedCAs, undefined);
});

Deno.test("rotateCa() waits until a node uses its new CAs before it changes the next node", async () => {
  const cluster = await Cluster.create();
  const log: string[] = [];
  const deps = cluster.deps(log);
  const status: RotationDeps["status"] = async (node, section) => ({
    ...await deps.status(node, section),
    waitingFor: cluster.config(node).cluster.acceptedCAs ? "the kubelet" : "",
  });
  const options = {
    ...OPTIONS,
    keys: [{ section: "cluster", to: cluster.next.kubernetesCa }],
  } as const;
  await assert.rejects(
    rotateCa({ ...deps, status }, { ...options, timeoutMs: 20, pollMs: 5 }),
    /Timed out after .+ waiting for the new certificates on 10\.5\.0\.2: waiting for the kubelet/,
  );
  assert.deepEqual(log, [
    "10.5.0.2: trusting the new CA",
    "10.5.0.2: waiting for the kubelet",
  ]);
});

Deno.test("rotateCa() gives no key to a worker that claims to be a control plane", async () => {
  const cluster = await Cluster.create();
  cluster.texts.set("10.5.0.4", cluster.texts.get("10.5.0.2")!);
  await assert.rejects(
    rotateCa(cluster.deps([], () => assert.fail("changed")), {
      ...OPTIONS,
      keys: [{ section: "machine", to: cluster.next.ca }],
    }),
    /10\.5\.0\.4 has a control plane configuration, but Kubernetes lists it as a worker/,
  );
});

Deno.test("rotateCa() gives no key to a listed control plane without the key of a trusted CA", async () => {
  const cluster = await Cluster.create();
  // A compromised worker can return any list of nodes, and any configuration with keys of its own.
  const { ca: { key } } = await createSecrets({ now });
  const forged = encodeConfig(generateConfig("controlplane", {
    clusterName: "test",
    endpoint: "https://10.5.0.2:6443",
    secrets: { ...cluster.former, ca: { crt: cluster.former.ca.crt, key } },
  }));
  cluster.texts.set("10.5.0.4", forged);
  const deps = cluster.deps([], () => assert.fail("changed"));
  for (const section of ["machine", "cluster"] as const) {
    await assert.rejects(
      rotateCa({ ...deps, controlPlanes: [...deps.controlPlanes, "10.5.0.4"] }, {
        ...OPTIONS,
        keys: [{ section, to: cluster.to(section) }],
      }),
      /10\.5\.0\.4 claims to be a control plane node, but does not have the private key/,
    );
  }
});

Deno.test("rotateCa() with dryRun shows every step and changes nothing", async () => {
  const cluster = await Cluster.create();
  const log: string[] = [];
  await rotateCa(cluster.deps(log, () => assert.fail("changed")), {
    ...OPTIONS,
    dryRun: true,
    keys: [{ section: "cluster", to: cluster.next.kubernetesCa }],
  });
  assert.equal(log.filter((line) => line.includes("would ")).length, ORDER.length);
});

Deno.test("replacedSection() finds CAs that a later rotation has replaced", async () => {
  const cluster = await Cluster.create();
  const all = ["machine", "cluster"] as const;
  const find = (secrets: SecretsBundle) =>
    replacedSection(all.map((name) => newKey(secrets, name)), [cluster.config("10.5.0.2")]);
  const later = new Date(now.getTime() + hoursMs(1));
  const newest = await withNewSecrets(cluster.former, ["machine"], { now: later });
  for (const secrets of [cluster.former, cluster.next, newest]) {
    assert.equal(find(secrets), undefined);
  }
  const trusted = cluster.former.ca.crt + newest.ca.crt;
  await rotateCa({ ...cluster.deps([]), trusted }, {
    ...OPTIONS,
    keys: [{ section: "machine", to: newest.ca }],
  });
  assert.deepEqual([find(cluster.next), find(newest)], ["machine", undefined]);
});

Deno.test("rotateCa() replaces all keys of Kubernetes in three steps, and restarts etcd twice", async () => {
  const cluster = await Cluster.create();
  const controlPlanes = ["10.5.0.2", "10.5.0.3"];
  const keysOn = (node: string) => acceptedKeys(cluster.config(node), "etcd").toSorted().join();
  const started = new Map(controlPlanes.map((node) => [node, keysOn(node)]));
  const log: string[] = [];
  const deps = cluster.deps(log, () => {
    for (const name of KUBERNETES) {
      const lists = controlPlanes.map((node) => acceptedKeys(cluster.config(node), name));
      assert.ok(lists.every(([signing]) => lists.every((list) => list.includes(signing!))), name);
    }
  });
  await rotateCa({
    ...deps,
    say: (line) => void (line.includes("waiting") || log.push(line)),
    saveCredentials: () => Promise.resolve(),
    status: async (node, section) => ({
      ...await deps.status(node, section),
      waitingFor: section === "etcd" && started.get(node) !== keysOn(node) ? ETCD_RESTART : "",
    }),
    restartEtcd(node) {
      started.set(node, keysOn(node));
      return deps.restartEtcd(node);
    },
  }, { ...OPTIONS, pollMs: 1, keys: KUBERNETES.map((name) => newKey(cluster.next, name)) });
  assert.deepEqual(log.map((line) => line.replace(/^10\.5\.0\.(\d): (\w+).*/, "$2 $1")), [
    ...["trusting 2", "restart etcd on 10.5.0.2", "trusting 3", "restart etcd on 10.5.0.3"],
    ...["trusting 4", "trusting 5", "reissuing 2", "reissuing 3", "reissuing 4", "reissuing 5"],
    ...["renew 1", "removing 5", "removing 4"],
    ...["removing 3", "restart etcd on 10.5.0.3", "removing 2", "restart etcd on 10.5.0.2"],
    "done",
  ]);
  for (const node of controlPlanes) {
    assert.deepEqual(secretsOf(cluster.config(node)), { ...cluster.next, ca: cluster.former.ca });
  }
  const { etcd, aggregatorCA, serviceAccount } = cluster.config("10.5.0.4").cluster;
  assert.deepEqual([etcd, aggregatorCA, serviceAccount], [undefined, undefined, undefined]);
});

Deno.test("rotateCa() writes each key to its document in the files of Talos 1.14", async () => {
  const cluster = await Cluster.create();
  const { former, next, texts } = cluster;
  const filesOf = (secrets: SecretsBundle) =>
    (["controlplane", "worker"] as const).map((type) =>
      fileOf114(type, { clusterName: "test", endpoint: "https://10.5.0.2:6443", secrets })
    );
  texts.clear();
  filesOf(former).forEach((text, i) => texts.set(`10.5.0.${2 + 2 * i}`, text));
  cluster.apply = (node, text) => {
    assert.deepEqual(validateConfig(parseConfig(text), { mode: "metal" }).errors, []);
    texts.set(node, text);
    assert.ok(cluster.trustEachOther("cluster"));
  };
  const keys = KUBERNETES.map((section) => newKey(next, section));
  const { signal } = new AbortController();
  await rotateCa(cluster.deps([]), { keys, dryRun: false, timeoutMs: 60_000, signal });
  const { ca, machineToken, bootstrapToken } = former;
  const values = (text: string) => parseAllDocuments(text).map((one) => one.toJS());
  assert.deepEqual(
    [...texts.values()].map(values),
    filesOf({ ...next, ca, machineToken, bootstrapToken }).map(values),
  );
});
