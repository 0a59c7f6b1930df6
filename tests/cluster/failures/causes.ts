/** Ways to break a cluster of containers from outside. Each registers what undoes it. */
import assert from "node:assert/strict";
import { IMAGES, parseConfig } from "$lib/config/mod.ts";
import { run } from "../../../cmd/talosctl/cluster/containers/host_tools.ts";
import { BRIDGE } from "../../../cmd/talosctl/cluster/containers/network_process.ts";
import { MASTER, registryHost, savedConfig, WORKER } from "../_cases.ts";
import { Shop, type ShopObject } from "../_shop.ts";
import { type ContainerCluster, eventually } from "../containers.ts";

type Undo = AsyncDisposableStack;
export type Cause = (cluster: ContainerCluster, undo: Undo) => Promise<void>;

const DNS_PODS = ["delete", "pods", "-l", "k8s-app=kube-dns", "--wait=false"];

/** Returns the IDs on this host of the processes in the network namespace of a node. */
export async function findProcesses(
  cluster: ContainerCluster,
  node: string,
  command: RegExp,
): Promise<number[]> {
  const own = await cluster.evaluate(node, 'console.log(Deno.readLinkSync("/proc/self/ns/net"))');
  assert.notEqual(own, await Deno.readLink("/proc/self/ns/net"));
  const found: number[] = [];
  for await (const { name } of Deno.readDir("/proc")) {
    if (!/^\d+$/.test(name)) continue;
    if (await Deno.readLink(`/proc/${name}/ns/net`).catch(() => "") !== own) continue;
    const line = await Deno.readTextFile(`/proc/${name}/cmdline`).catch(() => "");
    if (command.test(line.replaceAll("\0", " "))) found.push(Number(name));
  }
  assert.ok(found.length > 0, `no process of ${node} matches ${command}`);
  return found;
}

/** Returns a function that runs `ip` of this host in the network namespace of a node. */
async function ipOn(cluster: ContainerCluster, node: string) {
  const [pid] = await findProcesses(cluster, node, /machined/);
  return (line: string) => run("nsenter", `--net=/proc/${pid}/ns/net`, "ip", ...words(line));
}

function words(line: string): string[] {
  return line.trim().split(/\s+/);
}

export function system(cluster: ContainerCluster, ...args: string[]): Promise<string> {
  return cluster.kubectl.print(["-n", "kube-system", ...args]);
}

function ignoreMissing(error: unknown): void {
  if (!(error instanceof Deno.errors.NotFound)) throw error;
}

/** Drops the packets that match an expression of nftables, before any translation of addresses. */
export function drop(node: string, hook: string, match: string): Cause {
  return async (cluster, undo) => {
    const nft = async (commands: string) => {
      const { code, stderr } = await cluster.onNode(node, ["/usr/sbin/nft", commands]);
      assert.equal(code, 0, stderr);
    };
    const chain = `type filter hook ${hook} priority -300; ${match} drop;`;
    await nft(`table inet test { chain test { ${chain} }; }`);
    undo.defer(() => nft("delete table inet test"));
  };
}

/** Stops a program with SIGSTOP. */
export function hang(node: string, program: string, argument = ""): Cause {
  return async (cluster, undo) => {
    const command = new RegExp(`^(\\S*/)?${program} .*${argument}`);
    for (const pid of await findProcesses(cluster, node, command)) {
      Deno.kill(pid, "SIGSTOP");
    }
    // The node may have replaced the process, and its ID may have been used again.
    undo.defer(async () => {
      const running = await findProcesses(cluster, node, command).catch(() => []);
      for (const pid of running) Deno.kill(pid, "SIGCONT");
    });
  };
}

/** Renames the files in a directory of the worker. */
export function hideFiles(directory: string): Cause {
  return async (cluster, undo) => {
    const rename = (target: string) =>
      cluster.evaluate(
        WORKER,
        `Deno.chdir("${directory}");
        for (const { name } of [...Deno.readDirSync(".")]) Deno.renameSync(name, ${target});`,
      );
    await rename('name + ".off"');
    undo.defer(async () => void await rename('name.replace(/[.]off$/, "")'));
  };
}

/** Adds a label to a selector of an object in kube-system, so that it selects nothing. */
export function selectNothing(object: string, selector: string): Cause {
  return async (cluster, undo) => {
    const set = async (value: string | null) => {
      const patch = [...selector.split("."), "tier-of-test"]
        .reduceRight((inner: unknown, key) => ({ [key]: inner }), value);
      await system(cluster, "patch", object, "--type=merge", "-p", JSON.stringify(patch));
    };
    await set("none");
    undo.defer(() => set(null));
  };
}

/** Deletes objects. Afterwards, creates those again that have not returned. */
export function remove(...objects: string[]): Cause {
  return async (cluster, undo) => {
    for (const object of objects) {
      const saved = await cluster.kubectl.get("-n", "kube-system", object);
      const { name, namespace, labels, annotations } = saved.metadata;
      const copy = { ...saved, metadata: { name, namespace, labels, annotations } };
      undo.defer(async () => {
        const { code, stderr } = await cluster.kubectl
          .run(["create", "--validate=false", "-f", "-"], JSON.stringify(copy));
        assert.ok(code === 0 || /AlreadyExists|already allocated/.test(stderr), stderr);
      });
    }
    await system(cluster, "delete", ...objects, "--wait=false");
  };
}

export async function deleteWorker(cluster: ContainerCluster, undo: Undo): Promise<void> {
  await remove(`node/${cluster.node(WORKER).name}`)(cluster, undo);
}

export async function cordonWorker(cluster: ContainerCluster, undo: Undo): Promise<void> {
  const { name } = cluster.node(WORKER);
  await system(cluster, "cordon", name);
  undo.defer(async () => void await system(cluster, "uncordon", name));
}

export function switchOff(node: string): Cause {
  return async (cluster, undo) => {
    await cluster.kill(node);
    undo.defer(() => cluster.start(node));
  };
}

export function inTurn(...causes: Cause[]): Cause {
  return async (cluster, undo) => {
    for (const one of causes) await one(cluster, undo);
  };
}

export function create(...objects: ShopObject[]): Cause {
  return async (cluster, undo) => void undo.use(await new Shop(cluster).apply(objects));
}

export async function renumberBridge(cluster: ContainerCluster, undo: Undo): Promise<void> {
  const ip = await ipOn(cluster, WORKER);
  const [, address] = /inet (\S+)/.exec(await ip("-4 address show dev cni0"))!;
  const set = async (address: string) => {
    await ip("-4 address flush dev cni0");
    await ip(`address add ${address} broadcast + dev cni0`);
  };
  await set("10.244.77.1/24");
  undo.defer(() => set(address!));
}

/** The CNI plugin gives the bridge its address again when a pod starts. */
export async function isBridgeRepaired(cluster: ContainerCluster): Promise<boolean> {
  const { spec } = await cluster.kubectl.get("node", cluster.node(WORKER).name);
  const shown = await (await ipOn(cluster, WORKER))("-4 address show dev cni0");
  return shown.match(/inet \S+/g)?.join() === `inet ${spec.podCIDR.replace("0/24", "1/24")}`;
}

/** Reserves all free pod addresses of the worker, in the format of the plugin host-local. */
export async function leakPodAddresses(cluster: ContainerCluster, undo: Undo): Promise<void> {
  const { spec } = await cluster.kubectl.get("node", cluster.node(WORKER).name);
  // The pod of the last `why` would give its address back.
  await eventually(async () =>
    assert.doesNotMatch(await cluster.talosctl(WORKER, "containers", "-k"), /talos-probe/)
  );
  const networks = `${cluster.path(WORKER, "var")}/lib/cni/networks`;
  const [network] = await Array.fromAsync(Deno.readDir(networks));
  const directory = `${networks}/${network!.name}`;
  const used = await Array.fromAsync(Deno.readDir(directory), ({ name }) => name);
  for (let last = 2; last < 255; last++) {
    const address = spec.podCIDR.replace("0/24", last);
    if (used.includes(address)) continue;
    await Deno.writeTextFile(`${directory}/${address}`, `leaked${last}\r\neth0`);
    undo.defer(() => Deno.remove(`${directory}/${address}`).catch(ignoreMissing));
  }
}

/** The kubelet reads this file only when it starts. */
export async function damageKubeletState(cluster: ContainerCluster, undo: Undo): Promise<void> {
  const path = `${cluster.path(WORKER, "var")}/lib/kubelet/memory_manager_state`;
  const saved = await Deno.readTextFile(path);
  const kubelets = await findProcesses(cluster, WORKER, /^(\S*\/)?kubelet /);
  await Deno.writeTextFile(path, "\0".repeat(saved.length));
  undo.defer(() => Deno.writeTextFile(path, saved, { create: false }).catch(ignoreMissing));
  for (const pid of kubelets) Deno.kill(pid, "SIGKILL");
}

export function deadWebhook(resource: string, operation: string): Cause {
  return async (cluster, undo) => {
    const kind = "ValidatingWebhookConfiguration";
    await cluster.kubectl.apply({
      apiVersion: "admissionregistration.k8s.io/v1",
      kind,
      metadata: { name: "policy" },
      webhooks: [{
        name: `${resource}.policy.example`,
        clientConfig: { service: { namespace: "default", name: "policy" } },
        rules: [{
          apiGroups: ["*"],
          apiVersions: ["v1"],
          resources: [resource],
          operations: [operation],
        }],
        failurePolicy: "Fail",
        sideEffects: "None",
        admissionReviewVersions: ["v1"],
      }],
    });
    undo.defer(async () => void await cluster.kubectl.print(["delete", kind, "policy"]));
  };
}

export function editCorefile(text: RegExp, replacement: string): Cause {
  return async (cluster, undo) => {
    const path = "jsonpath={.spec.template.spec.volumes[*].configMap.name}";
    const map = `configmap/${await system(cluster, "get", "deployment/coredns", "-o", path)}`;
    const { data } = await cluster.kubectl.get("-n", "kube-system", map);
    assert.match(data.Corefile, text);
    const set = async (Corefile: string) => {
      const patch = JSON.stringify({ data: { Corefile } });
      await system(cluster, "patch", map, "--type=merge", "-p", patch);
      await system(cluster, ...DNS_PODS);
    };
    await set(data.Corefile.replace(text, replacement));
    undo.defer(() => set(data.Corefile));
  };
}

/** Cuts off the registry from the worker, and creates a pod that has to pull its image. */
export async function blockRegistry(cluster: ContainerCluster, undo: Undo): Promise<void> {
  const { config } = parseConfig(await savedConfig(cluster, WORKER));
  const [address, port] = registryHost(config!).split(":");
  await drop(WORKER, "output", `ip daddr ${address} tcp dport ${port}`)(cluster, undo);
  const kubectl = (line: string) => cluster.kubectl.print(words(line));
  await kubectl(`run pulling --image ${IMAGES.pause} --image-pull-policy Always`);
  undo.defer(async () => void await kubectl("delete pod pulling --wait=false"));
}

/** Connects another host with the address of the worker to the network of the cluster. */
export async function duplicateAddress(cluster: ContainerCluster, undo: Undo): Promise<void> {
  const args = ["--net", "cat"];
  const host = new Deno.Command("unshare", { args, stdin: "piped", stdout: "null" }).spawn();
  undo.defer(async () => {
    await host.stdin.close();
    await host.status;
  });
  const namespace = `/proc/${host.pid}/ns/net`;
  const own = await Deno.readLink("/proc/self/ns/net");
  await eventually(async () => assert.notEqual(await Deno.readLink(namespace), own), 10_000);
  const onBridge = async (line: string) => {
    const { code, stderr } = await cluster.inNetwork(["ip", ...words(line)]);
    assert.equal(code, 0, stderr);
  };
  const onMaster = await ipOn(cluster, MASTER);
  const forget = async () => {
    await onBridge(`neighbour flush to ${WORKER}`);
    await onMaster(`neighbour flush to ${WORKER}`);
  };
  await onBridge(`link add twin type veth peer name eth0 netns ${host.pid}`);
  undo.defer(() => onBridge("link delete twin").then(forget));
  await onBridge(`link set twin master ${BRIDGE} up`);
  for (const line of [`address add ${WORKER}/24 dev eth0`, "link set eth0 up"]) {
    await run("nsenter", `--net=${namespace}`, "ip", ...words(line));
  }
  await forget();
}

/** Runs kubectl in kube-system, with arguments that have no spaces. */
export function kubectl(line: string, undoLine?: string): Cause {
  return async (cluster, undo) => {
    await system(cluster, ...words(line));
    if (undoLine) undo.defer(async () => void await system(cluster, ...words(undoLine)));
  };
}

/** Runs `ip` on the worker. */
export function ip(line: string, undoLine?: string): Cause {
  return async (cluster, undo) => {
    await (await ipOn(cluster, WORKER))(line);
    if (undoLine) undo.defer(async () => void await (await ipOn(cluster, WORKER))(undoLine));
  };
}

/** Writes a file on the worker. Afterwards it gets the text `before`, or is removed. */
export function write(path: string, text: string, before?: string): Cause {
  const script = (text: string) => `Deno.writeTextFileSync("${path}", ${JSON.stringify(text)})`;
  return async (cluster, undo) => {
    await cluster.evaluate(WORKER, script(text));
    const back = before === undefined ? `Deno.removeSync("${path}")` : script(before);
    undo.defer(async () => void await cluster.evaluate(WORKER, back));
  };
}

/** Gives the worker a CNI plugin that never returns, like one that waits for its dead agent. */
export async function hangCniPlugin(cluster: ContainerCluster, undo: Undo): Promise<void> {
  const path = "/opt/cni/bin/hangs";
  const script = `#!${await cluster.denoOn(WORKER)} -A\n` +
    `if (Deno.env.get("CNI_COMMAND") === "ADD") setInterval(() => Deno.statSync("${path}"), 1000);`;
  const network = { cniVersion: "1.0.0", name: "hangs", plugins: [{ type: "hangs" }] };
  await write(path, script)(cluster, undo);
  await cluster.evaluate(WORKER, `Deno.chmodSync("${path}", 0o755)`);
  await write("/etc/cni/net.d/05-hangs.conflist", JSON.stringify(network))(cluster, undo);
}

export async function flushRules(cluster: ContainerCluster): Promise<void> {
  const { code, stderr } = await cluster.onNode(WORKER, ["/usr/sbin/nft", "flush ruleset"]);
  assert.equal(code, 0, stderr);
}

export async function addDeadApiService(cluster: ContainerCluster, undo: Undo): Promise<void> {
  const name = "v1beta1.metrics.k8s.io";
  await cluster.kubectl.apply({
    apiVersion: "apiregistration.k8s.io/v1",
    kind: "APIService",
    metadata: { name },
    spec: {
      group: "metrics.k8s.io",
      version: "v1beta1",
      service: { namespace: "kube-system", name: "metrics-server" },
      groupPriorityMinimum: 100,
      versionPriority: 100,
    },
  });
  undo.defer(async () => void await system(cluster, "delete", "apiservice", name));
}
