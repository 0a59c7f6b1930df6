/** A custom resource that owns a pod, like the database of an operator. */
import { type Shop, type ShopObject, shopObject, workload, type WorkloadOptions } from "./_shop.ts";

interface Template {
  readonly metadata: object;
  readonly spec: object;
}

const GROUP = "db.example.com";

const DEFINITION = {
  apiVersion: "apiextensions.k8s.io/v1",
  kind: "CustomResourceDefinition",
  metadata: { name: `databases.${GROUP}` },
  spec: {
    group: GROUP,
    scope: "Namespaced",
    names: { kind: "Database", plural: "databases" },
    versions: [
      { name: "v1", served: true, storage: true, schema: { openAPIV3Schema: { type: "object" } } },
    ],
  },
};

/** Returns the pod template that `workload()` would use, with this restart policy. */
export function podTemplate(
  name: string,
  options: WorkloadOptions,
  restartPolicy = "Always",
): Template {
  const pod = { ...options.pod, restartPolicy };
  const { spec } = workload(name, { ...options, pod }) as ShopObject & {
    spec: { template: Template };
  };
  return spec.template;
}

/** Creates the Database `db` and its pod `db-1`. Disposing of the result deletes both. */
export async function createDatabase(
  shop: Shop,
  options: WorkloadOptions,
): Promise<AsyncDisposable> {
  await shop.apply([DEFINITION]);
  const database = await shop.apply([shopObject(`${GROUP}/v1`, "Database", "db")]);
  const uid = await shop.kubectl("get", "database/db", "-o", "jsonpath={.metadata.uid}");
  const owner = { apiVersion: `${GROUP}/v1`, kind: "Database", name: "db", uid, controller: true };
  const { metadata, spec } = podTemplate("db", options);
  const named = { ...metadata, name: "db-1", namespace: "shop", ownerReferences: [owner] };
  await shop.apply([shopObject("v1", "Pod", "db-1", { metadata: named, spec })]);
  return database;
}
