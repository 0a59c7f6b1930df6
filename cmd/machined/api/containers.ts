import { Code, ConnectError } from "@connectrpc/connect";
import { CONTAINERD_NAMESPACES } from "$lib/role/paths.ts";
import { ContainerDriver } from "$proto/common/common_pb.ts";
import type { ContainerEntry, ContainersDeps, Usage } from "../containers/inventory.ts";
import type { MachineApi } from "./handlers.ts";
import { ownNetwork } from "./netstat.ts";

/** Selects containers by namespace and runtime. */
interface Scope {
  readonly namespace: string;
  readonly driver: ContainerDriver;
}

/**
 * Lists containers with their resource usage, and kills a container so that its manager restarts
 * it.
 */
export function containersApi(deps: ContainersDeps): MachineApi<
  "containers" | "stats" | "restart"
> {
  return {
    async containers(request) {
      const entries = await listContainers(deps, request);
      return { messages: [{ containers: await Promise.all(entries.map(containerInfo)) }] };
    },
    async stats(request) {
      const entries = await listContainers(deps, request);
      const stats = await Promise.all(entries.map(async (entry) => {
        const usage = entry.pid === 0 ? undefined : await deps.usage(entry.pid);
        return usage && stat(entry, usage);
      }));
      return { messages: [{ stats: stats.filter((entry) => entry !== undefined) }] };
    },
    async restart(request) {
      const entry = await findContainer(deps, request, request.id);
      await entry.terminate();
      return { messages: [{}] };
    },
  };
}

/**
 * Lists the containers in `scope`.
 *
 * @throws {ConnectError} InvalidArgument for an unknown namespace
 */
export async function listContainers(
  { inventory }: Pick<ContainersDeps, "inventory">,
  { namespace, driver }: Scope,
): Promise<readonly ContainerEntry[]> {
  if (driver === ContainerDriver.CRI && namespace !== CONTAINERD_NAMESPACES.pods) {
    throw new ConnectError(
      `Cannot use the CRI driver in namespace "${namespace}": CRI only manages ` +
        "Kubernetes containers",
      Code.InvalidArgument,
    );
  }
  const list = Object.hasOwn(inventory, namespace) ? inventory[namespace] : undefined;
  if (list) return await list();
  const names = Object.keys(inventory).join(", ");
  throw new ConnectError(
    `namespace ${JSON.stringify(namespace)} does not exist; available: ${names}`,
    Code.InvalidArgument,
  );
}

/**
 * Finds the container with the displayed id `id`.
 *
 * @throws {ConnectError} NotFound if there is none
 */
export async function findContainer(
  deps: Pick<ContainersDeps, "inventory">,
  scope: Scope,
  id: string,
): Promise<ContainerEntry> {
  const entry = (await listContainers(deps, scope)).find((candidate) => candidate.id === id);
  if (!entry) throw new ConnectError(`container "${id}" was not found on this node`, Code.NotFound);
  return entry;
}

async function containerInfo(entry: ContainerEntry) {
  const { namespace, id, image, pid, status, podId, name, uid = "" } = entry;
  const networkNamespace = uid === "" ? "" : await ownNetwork(pid);
  return { namespace, id, image, pid, status, podId, name, uid, networkNamespace };
}

function stat({ namespace, id, podId, name }: ContainerEntry, usage: Usage) {
  return { namespace, id, podId, name, memoryUsage: usage.memoryBytes, cpuUsage: usage.cpuNs };
}
