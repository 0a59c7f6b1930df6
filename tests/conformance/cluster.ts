/** The cluster for the whole conformance suite. None of its requests leaves this host. */
import assert from "node:assert/strict";
import { BRIDGE } from "../../cmd/talosctl/cluster/containers/network_process.ts";
import type { BuiltImage } from "../../mkimage/oci/build.ts";
import { set } from "../cluster/_why.ts";
import { ContainerCluster } from "../cluster/containers.ts";

const NAME_SERVER = "10.0.2.53";
const MIRRORS = "/machine/registries/mirrors";

/** Tests pull images that do not exist, and look up names outside of the cluster. */
const ISOLATION = [
  set(`${MIRRORS}/registry.k8s.io/skipFallback`, true),
  { op: "copy", from: `${MIRRORS}/registry.k8s.io`, path: `${MIRRORS}/*` },
  set("/machine/network/nameservers", [NAME_SERVER]),
] as const;

/** Creates a control plane and two workers. A test of DaemonSets needs two nodes that take pods. */
export async function createCluster(
  stack: AsyncDisposableStack,
  built: readonly BuiltImage[],
): Promise<ContainerCluster> {
  const options = { name: "conformance", workers: 2, built, patch: ISOLATION };
  const cluster = stack.use(await ContainerCluster.create(options));
  stack.use(await startNameServer(cluster));
  return cluster;
}

/** Starts a name server that answers each question with NXDOMAIN. */
async function startNameServer(cluster: ContainerCluster): Promise<Deno.ChildProcess> {
  const added = await cluster.inNetwork(["ip", "address", "add", NAME_SERVER, "dev", BRIDGE]);
  assert.equal(added.code, 0, added.stderr);
  const [program = "", ...args] = await cluster.networkCommand([
    ...["dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"],
    ...["--bind-interfaces", `--listen-address=${NAME_SERVER}`, "--address=/#/"],
  ]);
  return new Deno.Command(program, { args, stdin: "null", stderr: "null" }).spawn();
}
