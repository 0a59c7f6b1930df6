/**
 * A virtual machine in a cluster of containers: real disks and upgrades, while the Kubernetes API
 * stays fast.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import { EMULATED_ARGUMENTS } from "$lib/cmdline/mod.ts";
import {
  applyPatch,
  generateConfigs,
  parseConfig,
  type PatchOperation,
  secretsOf,
} from "$lib/config/mod.ts";
import { TALOSCTL } from "../support/built_talosctl.ts";
import { parse, stringify } from "yaml";
import { run } from "../../cmd/talosctl/cluster/containers/host_tools.ts";
import { BRIDGE, SOCKETS } from "../../cmd/talosctl/cluster/containers/network_process.ts";
import { forward } from "../../cmd/talosctl/cluster/containers/relay.ts";
import { freshFirmware, makeDisk } from "../support/disk_image.ts";
import { BOOTED } from "../support/disk_node.ts";
import { blankDisk } from "../support/disks.ts";
import { LONG_TRIAL } from "../support/kubernetes.ts";
import { BOOT_MS, DIST, freeAddress } from "../support/node.ts";
import { Vm, type VmOptions } from "../support/vm.ts";
import { type ContainerCluster, eventually } from "./containers.ts";

/** The machine's name, also in Kubernetes, and its address. */
export const MACHINE = { name: "machine", ip: "10.0.2.60" } as const;

type Role = "join" | "controlplane";

interface MachineOptions extends Pick<VmOptions, "countsInstructions"> {
  /** Default: a worker. */
  readonly role?: Role;
  /** Directory of the built image. Default: that of this checkout. */
  readonly image?: string;
}

const GATEWAY = "10.0.2.2";
const RESOLVER = "10.0.2.3";
const INTERFACE = {
  interface: "eth0",
  cidr: `${MACHINE.ip}/24`,
  routes: [{ network: "0.0.0.0/0", gateway: GATEWAY }],
};
const TAP = "tap0";

/** The kernel argument that gives the machine its address. */
export const MACHINE_ADDRESS = `ip=${MACHINE.ip}::${GATEWAY}:255.255.255.0::eth0:off`;

/** Starts a machine with UEFI in the network of the cluster. */
export async function startInNetwork(
  cluster: ContainerCluster,
  options: Pick<VmOptions, "directory"> & Partial<VmOptions>,
): Promise<Vm> {
  for (const words of [`tuntap add ${TAP} mode tap`, `link set ${TAP} master ${BRIDGE} up`]) {
    await run("nsenter", ...(await cluster.networkCommand(["ip", ...words.split(" ")])).slice(1));
  }
  return Vm.start({
    kernel: "",
    initrd: "",
    cmdline: "",
    memoryMib: 2048,
    firmware: await freshFirmware(options.directory),
    wrapper: await cluster.networkCommand([]),
    adapters: [
      ...["-netdev", `tap,id=tap,ifname=${TAP},script=no,downscript=no`],
      ...["-device", "virtio-net-pci,netdev=tap"],
    ],
    ...options,
  });
}

/**
 * Boots the machine from a disk in `directory`, and waits until it runs with the configuration of
 * its role. /dev/vdb is a blank disk.
 */
export async function joinMachine(
  cluster: ContainerCluster,
  directory: string,
  patch: readonly PatchOperation[] = [],
  { role = "join", image = DIST, ...hardware }: MachineOptions = {},
): Promise<Vm> {
  const disks = [
    await makeDisk(directory, 12 * 2 ** 30, undefined, image, [MACHINE_ADDRESS]),
    join(directory, "data.raw"),
  ];
  await blankDisk(disks[1]!, 2 ** 30);
  await using started = new AsyncDisposableStack();
  const memoryMib = role === "join" ? 2048 : 4096;
  const vm = started.use(
    await startInNetwork(cluster, { directory, disks, memoryMib, ...hardware }),
  );
  const file = await cluster.user.file("machine.yaml", await machineConfig(cluster, role, patch));
  await vm.until(/maintenance mode: /, BOOT_MS);
  const apply = ["apply-config", "--insecure", "--nodes", MACHINE.ip, "--file", file];
  const command = [...TALOSCTL, ...apply];
  await eventually(async () => {
    const { code, stderr } = await cluster.inNetwork(command);
    assert.equal(code, 0, stderr);
  });
  await vm.until(BOOTED, BOOT_MS);
  started.move();
  return vm;
}

/**
 * Boots the machine into maintenance mode, and lists it as a worker in the folder of a cluster with
 * the option `blank`. The result stops the machine.
 */
export async function addMachineToFolder(cluster: ContainerCluster): Promise<AsyncDisposable> {
  await using started = new AsyncDisposableStack();
  const directory = cluster.user.home;
  // With all configured arguments on the disk, `sync` has no reason to reinstall the machine.
  const kernelArguments = [MACHINE_ADDRESS, LONG_TRIAL];
  const disks = [await makeDisk(directory, 12 * 2 ** 30, undefined, DIST, kernelArguments)];
  const vm = started.use(await startInNetwork(cluster, { directory, disks, memoryMib: 3072 }));
  // Until this process ends, the machine has a loopback address, as the containers do.
  const localAddress = freeAddress();
  const relay = join(cluster.containers.directory, SOCKETS.cluster);
  const api = { hostname: MACHINE.ip, port: 50000 };
  forward({ ...api, hostname: localAddress }, relay, () => api);

  const clusterFile = join(cluster.folder, "topf.yaml");
  const content = parse(await Deno.readTextFile(clusterFile));
  content.nodes.push({
    host: MACHINE.name,
    ip: MACHINE.ip,
    role: "worker",
    data: { localAddress },
  });
  await Deno.writeTextFile(clusterFile, stringify(content));
  const patches = join(cluster.folder, "node", MACHINE.name);
  const install = { extraKernelArgs: [...EMULATED_ARGUMENTS, LONG_TRIAL] };
  await Deno.mkdir(patches, { recursive: true });
  const network = { interfaces: [INTERFACE], nameservers: [RESOLVER] };
  const patch = { machine: { install, network, time: { disabled: true } } };
  await Deno.writeTextFile(join(patches, "emulator.yaml"), stringify(patch));

  await vm.until(/maintenance mode: /, BOOT_MS);
  await eventually(() => cluster.user.print(["disks", "--insecure", "--nodes", localAddress]));
  return started.move();
}

async function machineConfig(
  cluster: ContainerCluster,
  role: Role,
  patch: readonly PatchOperation[],
): Promise<string> {
  const text = await Deno.readTextFile(cluster.configFile(cluster.masters[0]!));
  const config = parseConfig(text).config!;
  const { machine: { kubelet, registries }, cluster: settings } = parse(text);
  const { [role]: yaml } = generateConfigs({
    clusterName: "test",
    endpoint: config.cluster.controlPlane.endpoint,
    secrets: secretsOf(config),
    installDisk: "/dev/vda",
  });
  const values = {
    kubelet,
    registries,
    // The cluster's network has no time server.
    time: { disabled: true },
    network: {
      hostname: MACHINE.name,
      interfaces: [INTERFACE],
    },
    "install/extraKernelArgs": [...EMULATED_ARGUMENTS, LONG_TRIAL],
  };
  return applyPatch(yaml, [
    ...Object.entries(values)
      .map(([key, value]) => ({ op: "add", path: `/machine/${key}`, value } as const)),
    // The members of etcd need the same timeouts.
    ...role === "join" ? [] : [{ op: "add", path: "/cluster", value: settings } as const],
    ...patch,
  ]);
}
