/**
 * A cluster of one node for tests: a registry with the images of Kubernetes, a machine that pulls
 * from it and has a disk for /var, and talosctl and kubectl.
 *
 * @module
 */
import { join } from "node:path";
import { applyPatch, parsePatch, type PatchOperation } from "$lib/config/mod.ts";
import { copyDisk } from "../../cmd/talosctl/cluster/disks.ts";
import {
  API_SERVER_ARGUMENTS,
  NO_ELECTION_ARGUMENTS,
} from "../../cmd/talosctl/cluster/generate.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { registryPatch } from "../../mkimage/registry/server.ts";
import { blankDisk, makeStateDisk } from "./disks.ts";
import { bootTest, type Needs } from "./boot_test_case.ts";
import { Kubectl } from "./kubectl.ts";
import { BOOT_MS, type Node, type NodeOptions, startNode, until } from "./node.ts";
import { imagesSkipReason, serveClusterImages, type ServedImages } from "./served_images.ts";
import { Talosctl } from "./talosctl.ts";

/** Image of the pods in tests. */
export const AGNHOST = "registry.k8s.io/e2e-test-images/agnhost:2.66.1";

/** Name of the node in Kubernetes. */
export const NODE_NAME = "boot-test-1";

/** Time for a cluster to become healthy. It takes five minutes on two idle cores. */
export const CLUSTER_MS = 45 * 60_000;

/**
 * Kernel argument that gives a new release `CLUSTER_MS` instead of ten minutes to start Kubernetes.
 */
export const LONG_TRIAL = `talos.upgrade.trial=${CLUSTER_MS / 1000}`;

const DISK_BYTES = 10 * 2 ** 30;
const VOLUME_BYTES = 256 * 2 ** 20;
const unless = await imagesSkipReason();

/** Declares a test with a cluster. Default size: `long`. */
export function clusterTest(name: string, fn: () => Promise<void>, needs: Needs = {}): void {
  bootTest(name, fn, { size: "long", ...needs, unless: unless ?? needs.unless });
}

export interface ClusterOptions {
  /**
   * Substrings of additional image names to serve. Default: only the images that every cluster
   * needs.
   */
  readonly images?: readonly string[];
  /** Images of this project to serve. */
  readonly built?: readonly BuiltImage[];
  /** Changes to the generated configuration. */
  readonly patch?: readonly PatchOperation[];
  /** Whether the machine has a STATE volume, which keeps configuration changes over reboots. */
  readonly keepsConfig?: boolean;
  /** Whether the machine has a blank disk for pods, with the serial number `volume`. */
  readonly hasVolumeDisk?: boolean;
  /**
   * Whether the machine pulls all images. Default: false, they are preloaded on its disk if
   * possible.
   */
  readonly pullsAll?: boolean;
  /** Replaces the default image or adds arguments for QEMU or the kernel. */
  readonly machine?: Pick<NodeOptions, "image" | "args" | "arguments">;
}

/** The machine of a cluster and its clients. */
export interface ClusterUsers {
  readonly node: Node;
  readonly talosctl: Talosctl;
  readonly kubectl: Kubectl;
  /** Retries until `attempt` succeeds. An error shows the end of the console. */
  until(attempt: () => Promise<void>, timeoutMs?: number): Promise<void>;
}

/** A cluster that a test started. */
export interface Cluster extends ClusterUsers, AsyncDisposable {
  readonly served: ServedImages;
  /** Start time of the machine, as a value of `performance.now()`. */
  readonly startedAt: number;
  /** Path of the disk image for /var. */
  readonly disk: string;
  /** Configuration that the machine downloads at its next boot if it has no STATE volume. */
  config: string;
}

/** Builds and serves the images, and boots the node. Does not bootstrap the cluster. */
export async function startCluster(options: ClusterOptions = {}): Promise<Cluster> {
  const directory = await Deno.makeTempDir({ prefix: "cluster-test-" });
  const served = await serveClusterImages(
    join(directory, "registry"),
    options.images,
    options.built,
  );
  const disk = join(directory, "var.img");
  const template = options.pullsAll ? undefined : await served.diskTemplate();
  if (template === undefined) await blankDisk(disk, DISK_BYTES);
  else await copyDisk(template, { path: disk, bytes: DISK_BYTES });
  const state = join(directory, "state.img");
  if (options.keepsConfig) await makeStateDisk(state);
  const volume = join(directory, "volume.img");
  if (options.hasVolumeDisk) await blankDisk(volume, VOLUME_BYTES);
  let config = "";
  const startedAt = performance.now();
  const node = await startNode({
    ...options.machine,
    disks: [
      disk,
      ...(options.keepsConfig ? [{ path: state, serial: "STATE" }] : []),
      ...(options.hasVolumeDisk ? [{ path: volume, serial: "volume" }] : []),
    ],
    memoryMib: 4096,
    ports: [6443],
    config: (yaml) => config = clusterConfig(yaml, served, options.patch ?? []),
    serve: () => new Response(config),
  });
  const talosctl = await Talosctl.administrator(node);
  return {
    node,
    talosctl,
    kubectl: new Kubectl(served.kubectl, join(talosctl.home, "kubeconfig")),
    served,
    startedAt,
    disk,
    get config() {
      return config;
    },
    set config(yaml) {
      config = yaml;
    },
    until: (attempt, timeoutMs = CLUSTER_MS) => until(attempt, timeoutMs, node.vm),
    async [Symbol.asyncDispose]() {
      await node[Symbol.asyncDispose]();
      await talosctl[Symbol.asyncDispose]();
      await served[Symbol.asyncDispose]();
      await Deno.remove(directory, { recursive: true });
    },
  };
}

/** Returns the configuration of a single node that runs everything and pulls from the registry. */
export function clusterConfig(
  yaml: string,
  { registry, images }: ServedImages,
  more: readonly PatchOperation[] = [],
): string {
  return applyPatch(yaml, [
    ...parsePatch(registryPatch(registry, images.map(({ name }) => name))),
    { op: "add", path: "/machine/network", value: { hostname: NODE_NAME } },
    { op: "add", path: "/cluster/allowSchedulingOnMasters", value: true },
    ...Object.entries({
      apiServer: API_SERVER_ARGUMENTS,
      controllerManager: NO_ELECTION_ARGUMENTS,
      scheduler: NO_ELECTION_ARGUMENTS,
    }).map(([component, value]) => (
      { op: "add", path: `/cluster/${component}/extraArgs`, value } as const
    )),
    ...more,
  ]);
}

/** Bootstraps the cluster and writes the kubeconfig for kubectl. */
export async function bootstrap(
  { node, talosctl, kubectl, until }: ClusterUsers,
): Promise<void> {
  await node.ready();
  // A machine that is still booting rejects the call.
  await until(async () => void await talosctl.print(["bootstrap"]), BOOT_MS);
  await until(async () => {
    await talosctl.print(["kubeconfig", "--merge=false", "--force", kubectl.kubeconfig]);
  }, BOOT_MS);
}

/** Waits until `talosctl health` succeeds. Returns its output. */
export async function untilHealthy({ talosctl }: Pick<ClusterUsers, "talosctl">): Promise<string> {
  const waitTimeout = `${CLUSTER_MS / 1000}s`;
  const args = ["health", "--verbose", "--server=false", "--wait-timeout", waitTimeout];
  const { code, stdout, stderr } = await talosctl.run(args);
  if (code !== 0) throw new Error(`The cluster did not come up: ${stdout}${stderr}`);
  return `${stdout}${stderr}`;
}
