/** Makes the commands in the few resources that give advice select the cluster in use. */
import { parseDocument } from "yaml";
import { ConfigChange, InvalidSetting, ProblemResource } from "$lib/resources/mod.ts";
import type { Resource } from "$proto/resource/resource_pb.ts";
import type { Session } from "../session.ts";

/** The field with advice, by resource type. All others are data, and are printed as they are. */
const ADVICE_FIELDS = new Map([
  [ConfigChange.type, "detail"],
  [InvalidSetting.type, "problem"],
  [ProblemResource.type, "remedy"],
]);

export async function withClusterInAdvice(session: Session, resource: Resource): Promise<Resource> {
  const { metadata, spec } = resource;
  const field = ADVICE_FIELDS.get(metadata?.type ?? "");
  if (!field || !spec) return resource;
  const document = parseDocument(new TextDecoder().decode(spec.yaml));
  const advice = document.get(field);
  if (typeof advice !== "string" || document.errors.length > 0) return resource;
  if (advice.includes("kubectl ")) {
    await (await import("../kubernetes/kubectl_context.ts")).findKubectlContext(session);
  }
  const shown = session.out.withCluster(advice);
  if (shown === advice) return resource;
  document.set(field, shown);
  const yaml = new TextEncoder().encode(document.toString({ indent: 4, lineWidth: 0 }));
  return { ...resource, spec: { ...spec, yaml } };
}
