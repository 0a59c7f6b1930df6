/** The actions that carry out the steps of a plan. Each can be interrupted at any point. */
import { retry } from "$lib/clock/mod.ts";
import { isControlPlane } from "$lib/config/mod.ts";
import { TYPES } from "$lib/kube/mod.ts";
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import {
  ApplyConfigurationRequest_Mode as Mode,
  MachineService,
} from "$proto/machine/machine_pb.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import { upgradeDeps, upgradeKubernetes } from "../kubernetes/upgrade.ts";
import { awaitVerdict, followNode } from "../nodes/config_verdict.ts";
import { ownAddresses } from "../nodes/machine_configs.ts";
import { diagnose, isSerious } from "../output/diagnosis.ts";
import { followStop, readBootState, resetFailure } from "../nodes/stop_wait.ts";
import {
  followUpgrade,
  readReleaseSnapshot,
  type WaitOptions,
  waitUntil,
} from "../nodes/upgrade_wait.ts";
import type { Nodes } from "./nodes.ts";
import type { NodeFacts, Step } from "./plan.ts";
import { POLL_MS, RETURN_MS } from "../rollout/rollout.ts";
import { answers, readStates } from "../rollout/state.ts";
import { readConfig } from "./survey.ts";
import { localEndpoint } from "../cluster/of_folder.ts";
import { hasQuorum } from "../output/etcd_clusters.ts";
import { isValueWarning } from "../client/node_texts.ts";

/** `note` prints a permanent line, and `say` updates the progress. */
type Options = WaitOptions & { readonly note: (line: string) => void };
type Action = (nodes: Nodes, node: NodeFacts, options: Options) => Promise<void>;

const { applyConfiguration, bootstrap, etcdRemoveMemberByID, upgrade } = MachineService.method;
const encode = (text: string) => new TextEncoder().encode(text);
/** Removes the indentation with which `upgrade-k8s` prints the steps of a node. */
const withoutMarker = (line: string) => line.replace(/^ [<>] /, "");

export const ACTIONS: Readonly<Record<Step["action"], Action>> = {
  async unstage(nodes, { name }) {
    const config = await readConfig(nodes.client(name));
    await config.apply(config.text, { immediate: false, onReboot: true });
  },

  async upgrade(nodes, { name, wanted }, options) {
    const look = () => readReleaseSnapshot(nodes.client(name));
    const before = await look();
    const request = { image: wanted!.installer!, preserve: true };
    await nodes.client(name).unary(upgrade, request, { timeoutMs: options.timeoutMs });
    await followUpgrade(before, { ...options, look, staged: false });
  },

  async configure(nodes, { name, entry, running, wanted, change, isPromoted }, options) {
    if (![running!.text, wanted!.text].includes((await readConfig(nodes.client(name))).text)) {
      throw new Error("its configuration has changed since the plan; run the command again");
    }
    const request = { data: encode(wanted!.text), mode: Mode.AUTO };
    const controlPlanesOnly = isControlPlane(wanted!.config) && !isPromoted;
    const [answer] = await nodes.client(name)
      .unary(applyConfiguration, request, { controlPlanesOnly });
    const { node, message: reference } = answer!;
    for (const line of reference.warnings) if (!change?.warnings.includes(line)) options.note(line);
    const separateClient = (named: readonly string[], endpoint?: string) =>
      Promise.resolve(
        nodes.separate(named, named.length > 0 ? undefined : endpoint ?? nodes.endpoint(entry!)),
      );
    const own = await ownAddresses(wanted!.text);
    let moved: string | undefined;
    const read = followNode({ separateClient }, {
      node,
      named: false,
      reference,
      say: options.say,
      addresses: own.includes(entry!.address) ? [] : own,
      onAnswer: (address) => moved = address,
    });
    if (!await awaitVerdict(reference, read, options) && reference.change !== 0) {
      throw new Error("another client has changed the node meanwhile");
    }
    if (moved === undefined) return;
    nodes.moved.set(name, moved);
    options.note(`it has a new address; set "ip: ${moved}" in ${nodes.folder.path}`);
  },

  async add(nodes, { name, entry, wanted }, { note }) {
    using client = nodes.maintenance(entry!);
    const [answer] = await client.unary(applyConfiguration, { data: encode(wanted!.text) }, {
      // The limit is long, because the node may encrypt STATE first.
      timeoutMs: 6 * 60_000,
    });
    // Skip the warnings about values, which the plan has already shown.
    answer?.message.warnings.filter((line) => !isValueWarning(line)).forEach(note);
    nodes.absent.delete(name);
  },

  async bootstrap(nodes, { name }, options) {
    await waitUntil("the bootstrap", async () => {
      const states = await readStates(nodes.members().filter((one) => one.isControlPlane));
      if (states.some(hasQuorum)) return undefined;
      if (states.some(({ answer }) => answer?.state?.etcd)) return "waiting for etcd";
      // Wait until each control plane reports `etcd.notBootstrapped`. It does so only if it has no
      // data, finds no cluster, and was never in one.
      const late = states.find(({ answer }) =>
        !answer?.problems.some(({ code }) => code === "etcd.notBootstrapped")
      );
      const problem = late?.answer && diagnose([late], Date.now()).causes.find(isSerious);
      const cause = problem ? `: ${problem.summary}: ${problem.detail}` : "";
      if (late) return `waiting for ${late.name} to ${late.answer ? "start" : "answer"}${cause}`;
      await nodes.client(name).unary(bootstrap, {});
      return "waiting for etcd";
    }, options);
  },

  async "upgrade-k8s"(nodes, _, { say, note, ...wait }) {
    const to = parseKubernetesRelease(nodes.folder.kubernetesVersion);
    using access = new KubeAccess(nodes.controlPlanes(), await localEndpoint(nodes.folder));
    const deps = upgradeDeps(nodes.controlPlanes(), await access.client(), to, {
      say: (line) => say(withoutMarker(line)),
      warn: (line) => note(withoutMarker(line)),
    });
    await upgradeKubernetes(deps, { ...wait, from: to, to, dryRun: false, force: false });
  },

  async remove(nodes, node, options) {
    await reset(nodes, node, true, options);
    await deleteNode(nodes, node, options);
  },

  async evict(nodes, node, options) {
    const { name, memberId } = node;
    nodes.absent.add(name);
    if (memberId) await nodes.controlPlanes().unary(etcdRemoveMemberByID, { memberId });
    if (answers(node)) await reset(nodes, node, false, options);
    await deleteNode(nodes, node, options);
  },
};

async function reset(nodes: Nodes, { name }: NodeFacts, graceful: boolean, options: WaitOptions) {
  const look = () => readBootState(() => nodes.client(name));
  const before = await look();
  // Wipe only these partitions, because overwriting the whole disk can take hours.
  const systemPartitionsToWipe = ["STATE", "EPHEMERAL"].map((label) => ({ label, wipe: true }));
  await nodes.client(name).unary(MachineService.method.reset, { graceful, systemPartitionsToWipe });
  nodes.absent.add(name);
  const over = new AbortController();
  const watcher = nodes.client(name).withSignal(over.signal);
  resetFailure(watcher).then((error) => error && over.abort(error));
  const wait = { ...options, signal: watcher.signal };
  await followStop({ action: "reset", end: "stopped" }, before, look, wait)
    .finally(() => over.abort());
}

/**
 * Deletes the Node from Kubernetes. A node tries that itself in a graceful reset, but continues if
 * it fails.
 */
async function deleteNode(nodes: Nodes, { listed }: NodeFacts, { signal }: WaitOptions) {
  if (!listed) return;
  using access = new KubeAccess(nodes.controlPlanes(), await localEndpoint(nodes.folder));
  await retry(
    async () =>
      await (await access.client()).delete(TYPES.nodes, { name: listed.name }, { signal }),
    { pauseMs: POLL_MS, limitMs: RETURN_MS, signal },
  );
}
