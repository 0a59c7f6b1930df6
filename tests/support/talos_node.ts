/**
 * Runs real Talos in place of one of a container cluster's nodes. It gets the same user and network
 * namespaces as our own nodes, and the mounts that Talos' Docker provisioner would give it.
 */
import { join } from "node:path";
import { NODE_FILES } from "$lib/role/mod.ts";
import { run } from "../../cmd/talosctl/cluster/containers/host_tools.ts";
import { BRIDGE, SCRATCH } from "../../cmd/talosctl/cluster/containers/network_process.ts";
import type { NodeSpec } from "../../cmd/talosctl/cluster/containers/node_spec.ts";
import type { Containers } from "../../cmd/talosctl/cluster/containers/processes.ts";
import { NODE_IDS } from "../../cmd/talosctl/cluster/containers/root_filesystem.ts";
import type { NodeState } from "../../cmd/talosctl/cluster/state.ts";
import { fetchBusybox } from "../bench/_busybox.ts";

const ROOTFS = Deno.env.get("TALOS_ROOTFS");
/** Where the nodes find their root filesystem. A node's root user can't enter the host's home. */
const MOUNTED_ROOT = `${SCRATCH}/talos`;
/** Mount points that only our own nodes need. */
const OUR_MOUNTS: readonly string[] = ["/run/image", NODE_FILES.runtime, NODE_FILES.compiled];
const OWNER = `${NODE_IDS.first}:${NODE_IDS.first}`;
/** Talos runs kube-scheduler as user 65536, one more than our nodes have. */
const ID_MAPPINGS = [{ containerID: 0, hostID: NODE_IDS.first, size: NODE_IDS.count + 1 }];
/** The directories of the image that Talos writes to. Each node gets its own copy. */
const WRITABLE = ["/etc/cni", "/etc/kubernetes", "/opt", "/usr/libexec/kubernetes"];

/** Returns why no Talos node can be started, or undefined if one can. */
export function lacksTalos(): string | undefined {
  if (!ROOTFS) return "TALOS_ROOTFS doesn't name the unpacked container image of Talos 1.12";
  return undefined;
}

/**
 * Replaces runc. In a user namespace, runc fails if a container lowers its OOM score or asks for a
 * cgroup controller that the host doesn't delegate, and Talos has no setting to avoid either. Talos
 * also relies on /etc/passwd and /var/run in the kubelet image, which our image doesn't have.
 */
const RUNC_WRAPPER = `#!/usr/bin/busybox sh
for argument; do
  [ "$previous" = --bundle ] && bundle=$argument
  previous=$argument
done
if [ -n "$bundle" ]; then
  busybox sed -i -E 's/"(oomScoreAdj|rlimits|resources)":/"_\\1":/g' "$bundle/config.json"
fi
case $bundle in */system/kubelet)
  busybox mkdir -p "$bundle/rootfs/var" "$bundle/rootfs/run"
  busybox ln -s /run "$bundle/rootfs/var/run"
  busybox touch "$bundle/rootfs/etc/passwd"
esac
exec /usr/bin/runc.real "$@"
`;

/** The settings that Talos needs in a user namespace without a route to the internet. */
export const TALOS_NODE_PATCH = {
  machine: {
    time: { disabled: true },
    kubelet: {
      extraConfig: {
        featureGates: { KubeletInUserNamespace: true },
        oomScoreAdj: 0,
        cgroupsPerQOS: false,
        enforceNodeAllocatable: ["none"],
        // /var is on the host's disk, so evicting pods would free nothing.
        imageGCHighThresholdPercent: 100,
        evictionHard: { "nodefs.available": "0%", "imagefs.available": "0%" },
      },
    },
  },
  cluster: { discovery: { enabled: false } },
};

export class TalosNodes {
  private constructor(private readonly containers: Containers, private readonly root: string) {}

  /** Copies Talos into the cluster, and removes the cluster's route to the host's network. */
  static async prepare(containers: Containers): Promise<TalosNodes> {
    const root = join(containers.directory, "talos");
    await run("cp", "-a", `${ROOTFS}/.`, root);
    await Deno.copyFile(await fetchBusybox(containers.directory), join(root, "usr/bin/busybox"));
    await Deno.rename(join(root, "usr/bin/runc"), join(root, "usr/bin/runc.real"));
    await Deno.writeTextFile(join(root, "usr/bin/runc"), RUNC_WRAPPER, { mode: 0o755 });
    for (const directory of ["dev", "proc", "run", "sys", "system", "tmp", "var"]) {
      await Deno.mkdir(join(root, directory), { recursive: true });
    }
    await Deno.writeTextFile(join(root, "etc/hostname"), "");
    await run("chown", "-hR", OWNER, root);
    const talos = new TalosNodes(containers, root);
    await talos.#inCluster("mkdir", MOUNTED_ROOT);
    await talos.#inCluster(
      ...["mount", "-t", "overlay", "-o", `lowerdir=${root}:${SCRATCH}/empty`],
      ...["overlay", MOUNTED_ROOT],
    );
    await talos.#disconnect();
    return talos;
  }

  /** Leaves only the gateway, which leads to the test's registry on the host's loopback address. */
  async #disconnect(): Promise<void> {
    const { gateway, prefix } = this.containers.state.containers!.network;
    await this.#inCluster("ip", "route", "delete", "local", "default", "table", "main");
    await this.#inCluster("ip", "-4", "address", "flush", "scope", "global", "to", "0.0.0.0/0");
    await this.#inCluster("ip", "address", "add", `${gateway}/${prefix}`, "dev", BRIDGE);
  }

  async #inCluster(...command: string[]): Promise<void> {
    const [program = "", ...args] = await this.containers.inside(...command);
    await run(program, ...args);
  }

  /** Starts Talos with this machine configuration on a node that is switched off and erased. */
  async start(node: NodeState, config: string): Promise<void> {
    const { gateway, prefix, resolver } = this.containers.state.containers!.network;
    const files = join(this.containers.directory, node.name, "talos");
    await run("rm", "-rf", files);
    await Deno.mkdir(files);
    await run("env", "--chdir", this.root, "cp", "-a", "--parents", ...relative(WRITABLE), files);
    await Deno.writeTextFile(join(files, "etc/hostname"), `${node.name}\n`);
    await Deno.writeTextFile(join(files, "etc/resolv.conf"), `nameserver ${resolver}\n`);
    await run("chown", "-hR", OWNER, files);
    const binds = [...WRITABLE, "/etc/hostname", "/etc/resolv.conf"].map((destination) => (
      { type: "bind", source: join(files, destination), destination, options: ["bind", "rw"] }
    ));
    // In a container, Talos expects the runtime to have configured the network.
    const network = [
      "ip link set eth0 up",
      `ip address add ${node.ip}/${prefix} dev eth0`,
      `ip route add default via ${gateway}`,
    ].join(" && ");
    const path = "PATH=/usr/sbin:/usr/bin:/sbin:/bin";
    await this.containers.start(node, (spec: NodeSpec) => ({
      ...spec,
      root: { path: MOUNTED_ROOT },
      hostname: node.name,
      process: {
        ...spec.process,
        args: ["/sbin/init"],
        env: [path, "PLATFORM=container", `USERDATA=${btoa(config)}`],
      },
      mounts: [
        ...spec.mounts.filter(({ destination }) => !OUR_MOUNTS.includes(destination)),
        ...binds,
      ],
      linux: { ...spec.linux, uidMappings: ID_MAPPINGS, gidMappings: ID_MAPPINGS },
      hooks: { createContainer: [{ path: "/bin/sh", args: ["sh", "-c", network], env: [path] }] },
    }));
  }
}

function relative(paths: readonly string[]): string[] {
  return paths.map((path) => path.slice(1));
}
