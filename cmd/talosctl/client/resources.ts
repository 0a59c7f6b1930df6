/**
 * Reads the resources of a node. These are not methods of `Client`, because commands that need
 * neither YAML nor this service would start more slowly.
 */
import { parse } from "yaml";
import type { Kind } from "$lib/cosi/mod.ts";
import { type Resource, ResourceService } from "$proto/resource/resource_pb.ts";
import type { CallOptions, Client } from "./client.ts";

/** Returns the spec of a resource on each node that answers. @throws {Error} if none does */
export async function getSpecs<Spec>(
  client: Client,
  { namespace, type }: Kind<Spec>,
  id: string,
  options: CallOptions = {},
): Promise<{ readonly node: string; readonly spec: Spec }[]> {
  const answers = await client.unary(ResourceService.method.get, { namespace, type, id }, options);
  return answers.flatMap(({ node, message: { resource } }) =>
    resource?.spec ? [{ node, spec: decodeSpec<Spec>(resource.spec) }] : []
  );
}

/** Like `getSpecs()`, for a client of one node. */
export async function getSpec<Spec>(
  client: Client,
  kind: Kind<Spec>,
  id: string,
  options: CallOptions = {},
): Promise<Spec | undefined> {
  const [first] = await getSpecs(client, kind, id, options);
  return first?.spec;
}

/** Returns the specs of all resources of a kind. Nodes that fail are in `client.failures`. */
export async function listSpecs<Spec>(
  client: Client,
  { namespace, type }: Kind<Spec>,
  options: CallOptions = {},
): Promise<Spec[]> {
  const answers = client.stream(ResourceService.method.list, { namespace, type }, options);
  const specs: Spec[] = [];
  for await (const { message: { resource } } of answers) {
    if (resource?.spec) specs.push(decodeSpec(resource.spec));
  }
  return specs;
}

function decodeSpec<Spec>({ yaml }: NonNullable<Resource["spec"]>): Spec {
  return parse(new TextDecoder().decode(yaml));
}
