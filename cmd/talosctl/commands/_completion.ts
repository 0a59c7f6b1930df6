import type { Candidate } from "$lib/cli/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { type Resource, ResourceService } from "$proto/resource/resource_pb.ts";
import type { Session } from "../session.ts";

/** Shell completion waits no longer than this for a node. */
export const COMPLETION_MS = 2_000;

export async function contextNames(session: Session): Promise<Candidate[]> {
  return (await session.talosconfig()).names.sort().map((value) => ({ value }));
}

/** Returns the nodes and endpoints of the selected context or folder, without asking a node. */
export async function knownNodes(session: Session): Promise<Candidate[]> {
  const folder = session.selection.folderPath();
  if (folder !== undefined) {
    const { readClusterFile } = await import("../folder/mod.ts");
    const { nodes } = await readClusterFile(session.host, folder);
    return nodes.map(({ host, address }) => ({ value: host, summary: address }));
  }
  const { nodes, endpoints } = (await session.talosconfig()).select(session.target.context);
  return [...new Set([...nodes, ...endpoints])].sort().map((value) => ({ value }));
}

/** Returns all resource types by their first alias. */
export async function typeNames(session: Session): Promise<Candidate[]> {
  const resources = await listAll(session, "resourcedefinitions");
  const { parse } = await import("yaml");
  return resources.map(({ metadata, spec }) => {
    const { aliases, displayType } = parse(new TextDecoder().decode(spec?.yaml)) as {
      aliases?: string[];
      displayType?: string;
    };
    return { value: aliases?.[0] ?? metadata?.id ?? "", summary: displayType ?? "" };
  });
}

/** Returns the IDs of all resources of a type. */
export async function resourceIds(session: Session, type: string): Promise<Candidate[]> {
  const resources = await listAll(session, type);
  return [...new Set(resources.map(({ metadata }) => metadata?.id ?? ""))].map((value) => ({
    value,
  }));
}

async function listAll(session: Session, type: string): Promise<Resource[]> {
  const client = await session.client();
  const found: Resource[] = [];
  const stream = client.stream(ResourceService.method.list, { type }, {
    timeoutMs: COMPLETION_MS,
  });
  for await (const { message } of stream) if (message.resource) found.push(message.resource);
  return found;
}

export async function serviceIds(session: Session): Promise<Candidate[]> {
  const client = await session.client();
  const answers = await client.unary(MachineService.method.serviceList, {}, {
    timeoutMs: COMPLETION_MS,
  });
  const ids = answers.flatMap(({ message }) => message.services.map(({ id }) => id));
  return [...new Set(ids)].sort().map((value) => ({ value }));
}

/** Returns the names of all etcd members, and the URLs of those without a name. */
export async function etcdMembers(session: Session): Promise<Candidate[]> {
  const client = await session.client();
  const answers = await client.unary(MachineService.method.etcdMemberList, {}, {
    timeoutMs: COMPLETION_MS,
  });
  const members = answers.flatMap(({ message }) => message.members);
  return [...new Set(members)].sort().map((value) => ({ value }));
}

/** Returns the paths in the root directory of a node. */
export async function nodePaths(
  session: Session,
  { directories }: { readonly directories: boolean },
): Promise<Candidate[]> {
  const client = await session.client();
  const found = new Set<string>();
  const stream = client.stream(MachineService.method.list, { root: "/" }, {
    timeoutMs: COMPLETION_MS,
  });
  for await (const { message } of stream) {
    if (message.relativeName === "." || message.error !== "") continue;
    if (message.isDir) found.add(`/${message.relativeName}/`);
    else if (!directories) found.add(`/${message.relativeName}`);
  }
  return [...found].sort().map((value) => ({ value }));
}
