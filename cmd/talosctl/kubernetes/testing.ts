/** A cluster in memory for the tests of upgrades and downgrades. */
import assert from "node:assert/strict";
import { parse, stringify } from "yaml";
import { kubernetesImages } from "$lib/config/mod.ts";
import { readyNode, readyPod } from "$lib/health/testing.ts";
import type { KubeNode, Pod } from "$lib/kube/mod.ts";
import { parseKubernetesRelease } from "$lib/version/kubernetes.ts";
import type { DaemonSet } from "./proxy_rollout.ts";
import type { UpgradeOptions } from "./upgrade_checks.ts";
import type { UpgradeDeps } from "./upgrade_steps.ts";

const APPS = [
  ["kube-apiserver", "apiServer"],
  ["kube-controller-manager", "controllerManager"],
  ["kube-scheduler", "scheduler"],
] as const;

const CONFIG = (kind: string): string =>
  `version: v1alpha1
machine: { type: ${kind}, token: a }
cluster:
  controlPlane: { endpoint: "https://a:6443" }
`;

function sectionsOf(config: string): string[] {
  const { cluster, machine } = parse(config);
  return Object.keys({ ...cluster, ...machine });
}

/** Two control plane nodes and two workers. Their pods are updated at the second query. */
export class Cluster implements UpgradeDeps {
  readonly lines: string[] = [];
  readonly applied: string[] = [];
  proxyImage = kubernetesImages("1.35.3").proxy;
  /** The address of a node that does not respond. */
  down = "";
  readonly pulled: string[] = [];
  readonly configs = new Map([
    ["10.0.0.1", CONFIG("controlplane")],
    ["10.0.0.2", CONFIG("controlplane")],
    ["10.0.0.3", CONFIG("join")],
    ["10.0.0.4", CONFIG("join")],
  ]);
  #podQueries = 0;

  prove: UpgradeDeps["prove"] = (listed) => Promise.resolve(listed);

  config(node: string): ReturnType<UpgradeDeps["config"]> {
    if (node === this.down) return Promise.reject(new Error("no route to host"));
    return Promise.resolve({
      node,
      text: this.configs.get(node) ?? "",
      textOfNextBoot: () => Promise.resolve(this.configs.get(node) ?? ""),
      apply: (text: string) => {
        const before = sectionsOf(this.configs.get(node) ?? "");
        const added = sectionsOf(text).filter((name) => !before.includes(name));
        this.applied.push(`${node} ${added.join()}`);
        this.configs.set(node, text);
        this.#podQueries = 0;
        return Promise.resolve();
      },
    });
  }

  isOnTrial = (_node: string): Promise<boolean> => Promise.resolve(false);
  validate = (_node: string, _text: string): Promise<string[]> => Promise.resolve([]);
  refusal = (_node: string, _text: string): Promise<string> => Promise.resolve("");
  removedApis = (): Promise<string[]> => Promise.resolve([]);
  objectsOfNewKinds = (): Promise<string[]> => Promise.resolve([]);

  kubeletImage(node: string): Promise<string | undefined> {
    return Promise.resolve(parse(this.configs.get(node)!).machine.kubelet?.image);
  }

  pull(node: string, image: string, store: string): Promise<void> {
    assert.deepEqual(this.applied, []);
    this.pulled.push(`${node} ${store} ${image.replace(/.*\//, "")}`);
    return Promise.resolve();
  }

  /** Adds fields to a section of a node's configuration. */
  configure(node: string, section: "machine" | "cluster", fields: object): void {
    const config = parse(this.configs.get(node)!);
    this.configs.set(node, stringify({ ...config, [section]: { ...config[section], ...fields } }));
  }

  nodes(): Promise<KubeNode[]> {
    const named = ["cp-1", "cp-2"].map((name, i) =>
      readyNode(name, `10.0.0.${i + 1}`, "control-plane")
    );
    const workers = [1, 2].map((i) => readyNode(`worker-${i}`, `10.0.0.${i + 2}`));
    return Promise.resolve([...named, ...workers].map((node, i) => {
      const address = `10.0.0.${i + 1}`;
      const image = parse(this.configs.get(address) ?? "").machine.kubelet?.image;
      const kubeletVersion = image?.split(":")[1] ?? "v1.35.3";
      const status = { ...node.status, nodeInfo: { kubeletVersion } };
      return { ...node, status: address === this.down ? { ...status, conditions: [] } : status };
    }));
  }

  pods(): Promise<Pod[]> {
    this.#podQueries++;
    const old = kubernetesImages("1.35.3");
    return Promise.resolve(["cp-1", "cp-2"].flatMap((node, i) => {
      const { cluster } = parse(this.configs.get(`10.0.0.${i + 1}`) ?? "");
      return APPS.map(([app, section]) => {
        const pod = readyPod(`${app}-${node}`, app, node);
        const image = this.#podQueries < 2 ? old[section] : cluster[section]?.image ?? old[section];
        return { ...pod, spec: { ...pod.spec, containers: [{ name: app, image }] } };
      });
    }));
  }

  proxy(): Promise<DaemonSet | undefined> {
    const containers = [{ name: "kube-proxy", image: this.proxyImage }];
    return Promise.resolve({
      metadata: { generation: 1 },
      spec: { template: { spec: { containers } } },
      status: {
        observedGeneration: 1,
        desiredNumberScheduled: 3,
        updatedNumberScheduled: 3,
        numberReady: this.down === "" ? 3 : 2,
      },
    });
  }

  setProxyImage(_container: string, image: string): Promise<void> {
    this.proxyImage = image;
    return Promise.resolve();
  }

  say(line: string): void {
    this.lines.push(line);
  }

  warn(line: string): void {
    this.lines.push(line);
  }
}

export const OPTIONS: UpgradeOptions = {
  from: parseKubernetesRelease("1.35.3"),
  to: parseKubernetesRelease("1.35.4"),
  dryRun: false,
  force: false,
  timeoutMs: 10_000,
  pollMs: 1,
  signal: new AbortController().signal,
};
