/** The objects through which pods use the machine API. Their names are those of Talos 1.x. */
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { CLIENT_ROLES } from "$lib/access/mod.ts";
import { createClientIdentity } from "$lib/config/mod.ts";
import type { KubeObject, ResourceType } from "$lib/kube/mod.ts";
import { hoursMs, type PemPair } from "$lib/pki/mod.ts";
import { APID_PORT } from "$lib/role/paths.ts";
import { addContext, contextOf, Talosconfig } from "$lib/talosconfig/mod.ts";
import { API_SERVICE_HOST } from "../../identity/names.ts";

/** The accounts that ask for a talosconfig. */
export const ACCOUNTS: ResourceType = {
  apiVersion: "talos.dev/v1alpha1",
  plural: "serviceaccounts",
  namespaced: true,
};

const KIND = "ServiceAccount";
const TEXT = { type: "string" } as const;

/** The definition of `ACCOUNTS`. */
export const ACCOUNT_DEFINITION: KubeObject = {
  apiVersion: "apiextensions.k8s.io/v1",
  kind: "CustomResourceDefinition",
  metadata: { name: "serviceaccounts.talos.dev" },
  spec: {
    group: "talos.dev",
    scope: "Namespaced",
    names: { kind: KIND, plural: ACCOUNTS.plural, singular: "serviceaccount", shortNames: ["tsa"] },
    versions: [{
      name: "v1alpha1",
      served: true,
      storage: true,
      additionalPrinterColumns: [
        { name: "Roles", ...TEXT, jsonPath: ".spec.roles" },
        { name: "Failure", ...TEXT, jsonPath: ".status.failureReason" },
      ],
      schema: {
        openAPIV3Schema: fields({
          spec: fields({
            roles: { type: "array", maxItems: 16, items: { ...TEXT, maxLength: 64 } },
          }),
          status: fields({ failureReason: TEXT }),
        }),
      },
    }],
  },
};

function fields(properties: object): object {
  return { type: "object", properties };
}

/** The place of the Service `talos.default`. */
export const SERVICE_PLACE = { namespace: "default", name: "talos" } as const;
const PORTS = [{ name: "apid", port: APID_PORT, protocol: "TCP" }];

/** The Service in front of the control planes. */
export const SERVICE: KubeObject = {
  apiVersion: "v1",
  kind: "Service",
  metadata: SERVICE_PLACE,
  spec: { ports: PORTS, ipFamilyPolicy: "PreferDualStack" },
};

/** Returns the endpoints of the Service, one object for each address family. */
export function endpointSlices(service: KubeObject, addresses: readonly string[]): KubeObject[] {
  return ["IPv4", "IPv6"].map((addressType) => ({
    apiVersion: "discovery.k8s.io/v1",
    kind: "EndpointSlice",
    metadata: {
      namespace: SERVICE_PLACE.namespace,
      name: `talos-${addressType.toLowerCase()}`,
      labels: { "kubernetes.io/service-name": SERVICE_PLACE.name },
      ownerReferences: [ownerReference(service)],
    },
    addressType,
    ports: PORTS,
    endpoints: addresses.filter((address) => address.includes(":") === (addressType === "IPv6"))
      .map((address) => ({ addresses: [address], conditions: { ready: true } })),
  }));
}

/** Returns an owner reference. Kubernetes deletes an object that has it together with its owner. */
function ownerReference({ apiVersion, kind, metadata: { name, uid } }: KubeObject) {
  return { apiVersion, kind, name, uid, controller: true };
}

/** An object of `ACCOUNTS`. */
export interface Account extends KubeObject {
  readonly spec?: { readonly roles?: readonly string[] };
  readonly status?: { readonly failureReason?: string };
}

/** Who may have a talosconfig, and what signs it. */
export interface Issuer {
  readonly roles: readonly string[];
  readonly namespaces: readonly string[];
  readonly ca: PemPair;
  /** The CAs by which clients verify nodes. */
  readonly acceptedCas: string;
}

const FIELD = "machine.features.kubernetesTalosAPIAccess";

/** Returns why an account gets no talosconfig. `secret` is the existing one with its name. */
export function accountFault(
  { metadata: { namespace = "", name }, spec }: Account,
  secret: KubeObject | undefined,
  allowed: Pick<Issuer, "roles" | "namespaces">,
): string | undefined {
  if (!allowed.namespaces.includes(namespace)) {
    return `Namespace ${namespace} is not allowed; add it to ${FIELD}.allowedKubernetesNamespaces`;
  }
  // A certificate without a role would be that of an administrator of 0.9.
  if (!spec?.roles?.length) return "No roles specified; list at least one in spec.roles";
  const refused = spec.roles.filter((role) =>
    !allowed.roles.includes(role) || !CLIENT_ROLES.some((known) => known === role)
  );
  if (refused.length > 0) {
    return `Roles not allowed: ${refused.join(", ")}; check ${FIELD}.allowedRoles`;
  }
  if (secret && !isIssued(secret)) {
    return `Secret ${name} already exists and was not created for this ServiceAccount; rename ` +
      "the Secret or the ServiceAccount";
  }
  return undefined;
}

/** Returns whether a Secret is that of the account with its name. */
export function isIssued({ metadata }: KubeObject): boolean {
  return (metadata.ownerReferences ?? []).some(({ kind, name, ...rest }) =>
    kind === KIND && name === metadata.name &&
    (rest as { apiVersion?: string }).apiVersion === ACCOUNTS.apiVersion
  );
}

/**
 * The lifetime of a certificate. It cannot be revoked, so access outlasts its removal this long.
 */
export const LIFETIME_MS = hoursMs(6);
const ISSUED_AT = "talos.dev/issued-at";
const DIGEST = "talos.dev/digest";

/** Changes with everything that needs a new talosconfig, including a change of the Secret. */
function digestOf(account: Account, data: unknown, { ca, acceptedCas }: Issuer): string {
  const config = (data as { config?: string } | undefined)?.config;
  const parts = [account.metadata.uid, account.spec?.roles, ca.crt, acceptedCas, config];
  return createHash("sha256").update(JSON.stringify(parts)).digest("hex");
}

/** Returns whether a Secret can stay. It is renewed after half of its lifetime. */
export function isCurrent(
  account: Account,
  { metadata: { annotations = {} }, data }: KubeObject,
  issuer: Issuer,
  nowMs: number,
): boolean {
  const ageMs = nowMs - Date.parse(annotations[ISSUED_AT] ?? "");
  return annotations[DIGEST] === digestOf(account, data, issuer) &&
    Math.abs(ageMs) < LIFETIME_MS / 2;
}

/** Returns the Secret of an account, with a new talosconfig under the key `config`. */
export async function issueSecret(
  account: Account,
  issuer: Issuer,
  nowMs: number,
): Promise<KubeObject> {
  const { namespace = "", name } = account.metadata;
  const now = new Date(nowMs);
  const roles = account.spec?.roles ?? [];
  const client = await createClientIdentity({ ca: issuer.ca, now, roles, lifetimeMs: LIFETIME_MS });
  const identity = { ca: issuer.acceptedCas, ...client };
  const context = contextOf(identity, { endpoints: [API_SERVICE_HOST] });
  const text = addContext(Talosconfig.empty(), "default", context).toString();
  const data = { config: Buffer.from(text).toString("base64") };
  return {
    apiVersion: "v1",
    kind: "Secret",
    metadata: {
      namespace,
      name,
      annotations: { [ISSUED_AT]: now.toISOString(), [DIGEST]: digestOf(account, data, issuer) },
      ownerReferences: [
        ownerReference({ ...account, apiVersion: ACCOUNTS.apiVersion, kind: KIND }),
      ],
    },
    data,
  };
}
