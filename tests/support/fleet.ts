/** A cluster of machines that boot from their disks and run the Talos Controller Manager. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { CONTROLLER_MANAGER, NAMESPACE, type Pool, POOLS, type PoolStatus } from "$lib/pool/mod.ts";
import { VERSION } from "$lib/version/mod.ts";
import { EMULATED_ARGUMENTS } from "../../cmd/talosctl/cluster/qemu.ts";
import { buildDisk } from "../../mkimage/assets/disk.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { CACHE } from "../../mkimage/paths.ts";
import { brokenInstaller } from "./altered_releases.ts";
import { deployManager, managerImage } from "./controller_manager.ts";
import {
  installerOf,
  NEXT_TAG,
  nextImage,
  REGISTRY,
  REPOSITORY,
  type ServedInstallers,
  serveInstallers,
} from "./installers.ts";
import { LONG_TRIAL } from "./kubernetes.ts";
import { DIST, until } from "./node.ts";
import { say } from "./served_images.ts";
import { eventually, SeveralMachines, type SeveralMachinesOptions } from "./several_machines.ts";

/** Time for a pod to start. */
export const SOON_MS = 10 * 60_000;
/** Time to upgrade one emulated node, including its reboot. */
export const NODE_UPGRADE_MS = 45 * 60_000;
/** Tag of a release whose kernel panics. */
const BROKEN = "v0.3.2";

/** The cluster, and a pool with all its nodes. */
export class Fleet implements AsyncDisposable {
  private constructor(
    readonly directory: string,
    readonly cluster: SeveralMachines,
    /** Installers in the registry, by tag. */
    readonly installers: Record<string, BuiltImage>,
    /** The marker ConfigMap as it was written before the upgrades. */
    readonly marker: Awaited<ReturnType<SeveralMachines["readMarker"]>>,
    private readonly all: AsyncDisposableStack,
  ) {}

  /** Creates the machines and waits until the controller manager runs. All files are in `directory`. */
  static async start(
    directory: string,
    size: Pick<SeveralMachinesOptions, "masters" | "workers">,
  ): Promise<Fleet> {
    const image = await managerImage(directory);
    const disk = join(directory, "disk.qcow2");
    await buildDisk({
      image: DIST,
      output: disk,
      format: "qcow2",
      sizeBytes: 640 * 2 ** 20,
      say: () => {},
      cache: CACHE,
      extraArguments: EMULATED_ARGUMENTS,
    });
    await using started = new AsyncDisposableStack();
    const installers: Record<string, BuiltImage> = {};
    const registry: ServedInstallers = started.use(serveInstallers(installers));
    const cluster = started.use(
      await SeveralMachines.create(directory, {
        name: "fleet",
        ...size,
        built: [image],
        flags: ["--disk-image-path", disk, "--disk", "10240"],
        patch: [
          {
            op: "add",
            path: `/machine/registries/mirrors/${REGISTRY}`,
            value: { endpoints: [registry.endpoint] },
          },
          {
            op: "add",
            path: "/machine/install/extraKernelArgs",
            value: [...EMULATED_ARGUMENTS, LONG_TRIAL],
          },
        ],
      }),
    );
    // Retry, because a call may reach an API server that is shutting down.
    await until(async () => {
      await deployManager(image, cluster);
      await cluster.writeMarker("before");
    }, SOON_MS);
    await eventually(async () => {
      const manager = ["-n", NAMESPACE, "deployment", CONTROLLER_MANAGER];
      const { status } = await cluster.kubectl.get(...manager);
      assert.equal(status.readyReplicas, 1);
    }, SOON_MS);
    return new Fleet(directory, cluster, installers, await cluster.readMarker(), started.move());
  }

  /** Returns `<version> <slot> <state>` of each machine, sorted by address. */
  async releases(): Promise<string[]> {
    const { addresses, user } = this.cluster;
    const nodes = ["-n", addresses.join()];
    const text = await user.print([...nodes, "get", "upgradestatus", "-o", "json"]);
    interface Status {
      readonly node: string;
      readonly spec: { readonly version: string; readonly slot: string; readonly state: string };
    }
    const statuses = text.trim().split(/\n(?=\{)/).map((one): Status => JSON.parse(one));
    return statuses.toSorted((a, b) => a.node.localeCompare(b.node))
      .map(({ spec }) => `${spec.version} ${spec.slot} ${spec.state}`);
  }

  /** Waits until all nodes are Ready, then checks that the marker ConfigMap is unchanged. */
  async untilNodesReady(): Promise<void> {
    const { cluster } = this;
    await eventually(
      async () => assert.deepEqual(await cluster.readyNodes(), cluster.names),
      SOON_MS,
    );
    assert.deepEqual(await cluster.readMarker(), this.marker);
  }

  /**
   * Upgrades the pool to a release that does not boot. The controller manager must stop after the first node,
   * which rolls back, and must not upgrade the others.
   */
  async upgradeToBrokenRelease(): Promise<void> {
    const { cluster, installers, directory } = this;
    installers[BROKEN] = await brokenInstaller("panic", BROKEN, join(directory, "broken"));
    await until(async () =>
      void await cluster.kubectl.apply({
        apiVersion: POOLS.apiVersion,
        kind: "Pool",
        metadata: { name: "all" },
        spec: { nodeSelector: {}, version: BROKEN, repository: REPOSITORY },
      }), SOON_MS);
    await this.#untilPoolStatus(({ failed, nodes = [] }) => {
      assert.equal(failed, 1);
      assert.deepEqual(nodes.map(({ phase, reason }) => [phase, reason]), [[
        "Failed",
        "RolledBack",
      ]]);
    }, NODE_UPGRADE_MS);
    const states = (await this.releases()).toSorted();
    const untouched = cluster.addresses.slice(1).map(() => `${VERSION} A permanent`);
    assert.deepEqual(states, [...untouched, `${VERSION} A rolledBack`]);
    await this.untilNodesReady();
  }

  /** Upgrades the pool to the next release, one node at a time. */
  async upgradeToNextRelease(): Promise<void> {
    const { cluster, installers, directory } = this;
    // The kubelet reports the release from the root filesystem, so the image must contain the new tag.
    installers[NEXT_TAG] = await installerOf(await nextImage(), join(directory, "next"));
    const members = await cluster.members();
    await until(async () =>
      void await cluster.kubectl.print([
        ...["patch", "pool", "all", "--type=merge", "-p"],
        JSON.stringify({ spec: { version: NEXT_TAG } }),
      ]), SOON_MS);
    const size = cluster.addresses.length;
    await this.#untilPoolStatus((status) => {
      assert.ok((status.failed ?? 0) === 0 && (status.inProgress ?? 0) <= 1);
      assert.deepEqual([status.size, status.upToDate], [size, size]);
      assert.equal(status.conditions?.find(({ type }) => type === "Ready")?.status, "True");
    }, size * NODE_UPGRADE_MS);
    await eventually(async () => {
      const all = cluster.addresses.map(() => `${NEXT_TAG} B permanent`);
      assert.deepEqual(await this.releases(), all);
    }, SOON_MS);
    await this.untilNodesReady();
    // Each node still has its etcd member.
    assert.deepEqual(await cluster.members(), members);
  }

  /** Waits until `check` accepts the pool's status without throwing, then prints the pool. */
  async #untilPoolStatus(
    check: (status: Partial<PoolStatus>) => void,
    timeoutMs: number,
  ): Promise<void> {
    const { kubectl } = this.cluster;
    await eventually(async () => {
      const { status }: Pool = await kubectl.get("pool", "all");
      try {
        check(status ?? {});
      } catch (error) {
        throw new Error(JSON.stringify(status), { cause: error });
      }
    }, timeoutMs);
    say(await kubectl.print(["get", "pools", "-o", "wide"]));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.all.disposeAsync();
  }
}
