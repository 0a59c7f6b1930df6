/**
 * Tests `upgrade-k8s`. Each test continues with the cluster of the previous one.
 *
 * The long tests take two nodes through all minor versions. The others compile only one version,
 * and start one node with its images under the tag of an earlier patch release.
 */
// @size all, long
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { IMAGES, KUBERNETES_RELEASES, KUBERNETES_VERSION, parsePatch } from "$lib/config/mod.ts";
import { CONTROL_PLANE, KUBELET, PROXY } from "../../cmd/talosctl/kubernetes/images.ts";
import { say } from "../support/served_images.ts";
import { WORKLOAD } from "../support/workload.ts";
import { set } from "./_why.ts";
import { ContainerCluster, containerTest, eventually } from "./containers.ts";

const NODE = "test-master-1";
const COMPONENTS = [...CONTROL_PLANE, PROXY, KUBELET];
const LIMIT_MS = 240_000;

let cluster: ContainerCluster;
let marker: unknown;
let containers: string[];
let requests: Requests | undefined;

Deno.test.afterAll(async () => {
  await requests?.stop();
  await cluster?.[Symbol.asyncDispose]();
});

function linesOf(stream: ReadableStream<Uint8Array>): AsyncIterable<string> {
  return createInterface({ input: Readable.from(stream) });
}

/**
 * Runs `upgrade-k8s`, and returns its output. With `killAt`, it is killed at that line.
 * @throws {Error} with its errors
 */
async function upgrade(
  [from, to]: readonly [string, string],
  { flags = [], killAt }: { readonly flags?: readonly string[]; readonly killAt?: RegExp } = {},
): Promise<string> {
  const [[program = "", ...args], env] = cluster.user.commandLine([
    ...["-e", cluster.node(NODE).address, "upgrade-k8s", "--from", from, "--to", to],
    ...["--wait-timeout", "5m", ...flags],
  ]);
  const child = new Deno.Command(program, { args, env, stdout: "piped", stderr: "piped" }).spawn();
  const errors = new Response(child.stderr).text();
  const began = performance.now();
  let output = "";
  let isKilled = false;
  for await (const line of linesOf(child.stdout)) {
    say(`${Math.round((performance.now() - began) / 1_000)} s: ${line}`);
    output += `${line}\n`;
    if (isKilled || !killAt?.test(line)) continue;
    child.kill("SIGKILL");
    isKilled = true;
  }
  if (!(await child.status).success && !isKilled) throw new Error(await errors);
  assert.equal(isKilled, killAt !== undefined);
  return output;
}

/** Checks the images of all components. Returns when the pods of the control plane were created. */
async function assertVersion(version: string): Promise<string[]> {
  const { items } = await cluster.kubectl.get("-n", "kube-system", "pods");
  const podsOf = ({ name }: { name: string }) =>
    // deno-lint-ignore no-explicit-any
    items.filter(({ metadata }: any) => metadata.labels?.["k8s-app"] === name);
  const images = [...CONTROL_PLANE, PROXY].flatMap(podsOf)
    .map(({ spec }) => spec.containers[0].image);
  for (const name of cluster.names) {
    images.push(await cluster.talosctl(name, "read", "/var/lib/kubelet/last-image"));
  }
  const count = CONTROL_PLANE.length + 2 * cluster.names.length;
  assert.deepEqual(images.map((one) => one.trim().split(":v").at(-1)), Array(count).fill(version));
  return CONTROL_PLANE.flatMap(podsOf).map(({ metadata }) => metadata.creationTimestamp);
}

/** Waits until the pods in the namespace `default` run. Returns the IDs of their containers. */
async function containerIds(): Promise<string[]> {
  const { kubectl } = cluster;
  const wait = ["wait", "pods", "--all", "--for=condition=Ready"];
  await eventually(() => kubectl.print(wait), LIMIT_MS);
  const { items } = await kubectl.get("pods");
  // deno-lint-ignore no-explicit-any
  return items.map(({ status }: any) => status.containerStatuses[0].containerID);
}

async function addData(...objects: readonly unknown[]): Promise<void> {
  await cluster.writeMarker("before the upgrade");
  marker = await cluster.readMarker();
  await eventually(() => cluster.kubectl.apply(...objects), LIMIT_MS);
}

const PATCH = [KUBERNETES_VERSION.replace(/\d+$/, "0"), KUBERNETES_VERSION] as const;

containerTest(`a cluster starts with Kubernetes ${PATCH[0]}`, async () => {
  cluster = await ContainerCluster.create({
    flags: ["--kubernetes-version", PATCH[0]],
    alias: (name) => name.replace(`:v${PATCH[1]}`, `:v${PATCH[0]}`),
  });
  await addData({
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "idle" },
    spec: { containers: [{ name: "pause", image: IMAGES.pause }] },
  });
  await assertVersion(PATCH[0]);
  containers = await containerIds();
}, { startsMachine: true });

containerTest("upgrade-k8s replaces one component after the other", async () => {
  const output = await upgrade(PATCH);
  const order = [...output.matchAll(/^upgrading (?:the )?([\w-]+?)s?(?: DaemonSet)? to /gm)];
  assert.deepEqual(order.map(([, name]) => name), COMPONENTS.map(({ name }) => name));
  const created = await assertVersion(PATCH[1]);
  assert.deepEqual(created, created.toSorted());
});

const LONG = { size: "long" } as const;
const [FIRST = "", SECOND = "", THIRD = ""] = KUBERNETES_RELEASES.map(({ version }) => version);
const NODE_PORT = 30080;

/** Prints the result of a request with a new connection, five times a second for each address. */
const CLIENT = `for (const address of Deno.args) (async () => {
  const client = Deno.createHttpClient({ poolMaxIdlePerHost: 0 });
  for (;;) {
    const options = { client, signal: AbortSignal.timeout(10_000) };
    const result = await fetch("http://" + address + ":${NODE_PORT}/hostname", options)
      .then(async (response) => /^web-/.test(await response.text()) ? "ok" : response.status)
      .catch((error) => new Date().toISOString() + " " + (error.cause ?? error));
    console.log(address, result);
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
})();`;

/** Calls the workload through its Service on each node. */
class Requests {
  /** Number of answers by node. */
  readonly answers = new Map<string, number>();
  /** The failures of each node since its first answer. */
  readonly failures: string[] = [];
  #client: Deno.ChildProcess | undefined;

  async start(): Promise<void> {
    const command = [Deno.execPath(), "eval", CLIENT, ...cluster.nodes.map(({ ip }) => ip)];
    const [program = "", ...args] = await cluster.networkCommand(command);
    const env = { NO_COLOR: "1", NO_PROXY: "*" };
    this.#client = new Deno.Command(program, { args, env, stdout: "piped" }).spawn();
    void this.#count(this.#client.stdout);
  }

  async #count(output: ReadableStream<Uint8Array>): Promise<void> {
    for await (const line of linesOf(output)) {
      const [address = "", result] = line.split(" ");
      if (result === "ok") this.answers.set(address, (this.answers.get(address) ?? 0) + 1);
      else if (this.answers.has(address)) this.failures.push(line);
    }
  }

  async stop(): Promise<void> {
    this.#client?.kill();
    await this.#client?.status;
  }
}

/** 1.36 no longer has this API, and 1.37 no longer has this flag of the kubelet. */
const REMOVED = parsePatch(`
cluster:
  apiServer:
    extraArgs:
      feature-gates: GenericWorkload=true
      runtime-config: scheduling.k8s.io/v1alpha1=true
machine:
  kubelet:
    extraArgs:
      boot-id-file: /proc/sys/kernel/random/boot_id
`);
const GANG = {
  apiVersion: "scheduling.k8s.io/v1alpha1",
  kind: "Workload",
  metadata: { name: "gang" },
  spec: { podGroups: [{ name: "all", policy: { basic: {} } }] },
};

containerTest(`two nodes start with Kubernetes ${FIRST}, and run a workload`, async () => {
  cluster = await ContainerCluster.create({
    workers: 1,
    flags: ["--kubernetes-version", FIRST],
    images: ["agnhost", `:v${FIRST}`, `:v${SECOND}`],
    patch: REMOVED,
  });
  const [deployment, service] = WORKLOAD;
  const ports = [{ ...service.spec.ports[0], nodePort: NODE_PORT }];
  await addData(deployment, { ...service, spec: { ...service.spec, type: "NodePort", ports } });
  await cluster.kubectl.print(["rollout", "status", "deployment/web", "--timeout=4m"]);
  await assertVersion(FIRST);
  containers = await containerIds();
  requests = new Requests();
  await requests.start();
  await eventually(() => Promise.try(() => assert.ok(requests!.answers.size > 0)), LIMIT_MS);
}, { ...LONG, startsMachine: true });

containerTest(
  "upgrade-k8s refuses a skipped version, a removed API and a missing image",
  async () => {
    const { kubectl } = cluster;
    await assert.rejects(upgrade([SECOND, THIRD]), /upgrade to 1\.36 first/);
    await kubectl.apply(GANG);
    try {
      const error = String(await upgrade([FIRST, SECOND]).catch((error) => error));
      assert.match(error, /workloads in scheduling\.k8s\.io\/v1alpha1 .* \(default\/gang\)/);
      assert.match(error, /10\.0\.2\.15: cluster\.apiServer\.extraArgs\.runtime-config: /);
    } finally {
      await kubectl.print(["delete", "workloads.scheduling.k8s.io", "gang"]);
      // 1.37 no longer serves this version, which only its clients notice.
      const extraArgs = { "runtime-config": "networking.k8s.io/v1beta1=true" };
      const patch = [set("/cluster/apiServer/extraArgs", extraArgs)];
      await cluster.talosctl(NODE, "patch", "machineconfig", "-p", JSON.stringify(patch));
    }
    await assert.rejects(upgrade([FIRST, "1.36.999"]), /Cannot pull image .*:v1\.36\.999/);
    assert.match(await upgrade([FIRST, SECOND], { flags: ["--dry-run"] }), /would change/);
    await assertVersion(FIRST);
  },
  LONG,
);

containerTest(`upgrade-k8s reaches ${SECOND} although it is killed three times`, async () => {
  for (
    const killAt of [/on trial, waiting/, /^upgrading the kube-proxy/, /the kubelet to be updated/]
  ) {
    await upgrade([FIRST, SECOND], { killAt });
  }
  await upgrade([FIRST, SECOND]);
  await assertVersion(SECOND);
}, LONG);

containerTest("upgrade-k8s refuses a removed flag and a requested API", async () => {
  await cluster.kubectl.get("servicecidrs.v1beta1.networking.k8s.io");
  const error = String(await upgrade([SECOND, THIRD]).catch((error) => error));
  assert.match(error, /servicecidrs in networking\.k8s\.io\/v1beta1 will be removed in 1\.37/);
  assert.match(error, /10\.0\.2\.16: machine\.kubelet\.extraArgs\.boot-id-file: /);
}, LONG);

containerTest(`upgrade-k8s --force reaches ${THIRD}`, async () => {
  await upgrade([SECOND, THIRD], { flags: ["--force"] });
  await assertVersion(THIRD);
}, LONG);

containerTest("the workload has answered all requests through both nodes", async () => {
  const { answers, failures } = requests!;
  const before = new Map(answers);
  say(`answers: ${JSON.stringify([...answers])}`);
  assert.deepEqual(failures, []);
  const isAnswering = (ip: string) => answers.get(ip)! > before.get(ip)!;
  const check = () => assert.deepEqual(cluster.nodes.filter(({ ip }) => !isAnswering(ip)), []);
  await eventually(() => Promise.try(check), 15_000);
}, LONG);

containerTest(
  "the cluster keeps its data and pods, and another upgrade changes nothing",
  async () => {
    await cluster.talosctl(NODE, "health");
    assert.deepEqual(await cluster.readMarker(), marker);
    assert.deepEqual(await containerIds(), containers);
    const output = await upgrade([KUBERNETES_VERSION, KUBERNETES_VERSION]);
    assert.equal(output.match(/ is already "\S+"$/gm)?.length, 4 + cluster.names.length, output);
    assert.doesNotMatch(output, /updated the image|": pulling/);
  },
  { size: "every" },
);
