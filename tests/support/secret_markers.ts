/** A configuration with a marker in each field that the schema calls secret. */
import { Buffer } from "node:buffer";
import {
  applyPatch,
  createSecrets,
  parseConfig,
  type PatchOperation,
  replaceSecrets,
} from "$lib/config/mod.ts";

/** Each marker begins with this, besides keys and tokens, which have their own forms. */
export const MARKER = "s3cr3tmarker";
const { etcdCa: identity } = await createSecrets({ now: new Date() });

function patchOf(values: Readonly<Record<string, unknown>>): PatchOperation[] {
  return Object.entries(values).map(([path, value]) => ({ op: "add", path, value }));
}

/** Returns a base64 key of 32 bytes. */
function keyOf(name: string): string {
  return Buffer.from(`${MARKER}${name}`.padEnd(32, "x")).toString("base64");
}

/** Returns the text of a control plane with markers in all fields that a container can use. */
export function withMarkers(text: string): string {
  const { machine } = parseConfig(text).config!;
  const env = (name: string) => ({ MARKED: `${MARKER}${name}` });
  const container = {
    name: "a",
    image: "registry.invalid/a",
    env: [{ name: "A", value: `${MARKER}pod` }],
  };
  const object = {
    apiVersion: "v1",
    kind: "Secret",
    metadata: { name: "marked", namespace: "default" },
  };
  const clientIdentity = { crt: btoa(identity.crt), key: btoa(identity.key) };
  const wireguard = { privateKey: keyOf("wireguard") };
  return applyPatch(
    text,
    patchOf({
      "/machine/env": { ...machine.env, ...env("machine") },
      "/machine/files": [{
        path: "/var/marked",
        op: "create",
        permissions: 0o600,
        content: `${MARKER}file`,
      }],
      "/machine/pods": [{
        apiVersion: "v1",
        kind: "Pod",
        metadata: { name: "marked" },
        spec: { containers: [container] },
      }],
      "/machine/logging": {
        destinations: [{ endpoint: "tcp://127.0.0.1:9", extraTags: env("tag") }],
      },
      "/machine/network/interfaces": [...machine.network?.interfaces ?? [], {
        interface: "wg0",
        wireguard,
      }],
      "/machine/registries/config": {
        "registry.invalid": {
          auth: { username: "u", password: `${MARKER}password` },
          tls: { clientIdentity },
        },
        "auth.invalid": { auth: { auth: btoa(`u:${MARKER}auth`) } },
      },
      "/cluster/inlineManifests": [{
        name: "marked",
        contents: JSON.stringify({ ...object, stringData: env("inline") }),
      }],
      "/cluster/extraManifests": [`http://127.0.0.1:9/v3/import/${MARKER}manifest.yaml`],
      "/cluster/extraManifestHeaders": env("header"),
      "/cluster/apiServer/env": env("apiserver"),
      "/cluster/controllerManager/env": env("manager"),
      "/cluster/scheduler/env": env("scheduler"),
    }),
  );
}

/**
 * Adds markers in the fields that need disks, extensions or a bucket, in an unsupported one, and
 * in an encryption key that a running cluster refuses.
 */
export function withRefusedMarkers(text: string): string {
  const encryption = (name: string) => (
    { provider: "luks2", keys: [{ slot: 0, static: { passphrase: `${MARKER}${name}` } }] }
  );
  const provisioning = { diskSelector: { match: "!system_disk" }, maxSize: "1GB" };
  const volume = (name: string) => ({ [name]: { provisioning, encryption: encryption(name) } });
  return applyPatch(
    text,
    patchOf({
      "/machine/systemDiskEncryption": { state: encryption("state"), ephemeral: encryption("var") },
      "/machine/registries/config/token.invalid": { auth: { identityToken: `${MARKER}token` } },
      "/machine/extensionServices": {
        a: {
          environment: [`A=${MARKER}variable`],
          configFiles: [{ content: `${MARKER}extension`, mountPath: "/etc/a" }],
        },
      },
      "/cluster/aescbcEncryptionSecret": keyOf("aescbc"),
      "/cluster/encryptionKeys": [{ provider: "aescbc", name: "named", secret: keyOf("named") }],
      "/cluster/backup": {
        recipients: [`age1${"q".repeat(58)}`],
        s3: {
          endpoint: "http://127.0.0.1:9",
          bucket: "b",
          accessKeyId: "a",
          secretAccessKey: `${MARKER}bucket`,
        },
      },
      "/machine/volumes": { user: volume("user"), raw: volume("raw") },
    }),
  );
}

/** Returns the values of all secret fields with their paths, and so also the keys and tokens. */
export function secretValues(text: string): [path: readonly (string | number)[], value: string][] {
  const found: ReturnType<typeof secretValues> = [];
  replaceSecrets(parseConfig(text).config!, (value, path) => {
    found.push([path, value]);
    return value;
  });
  return found;
}

/** Returns what no output may contain. A PEM text is in base64, as in the configuration. */
export function markersIn(text: string): string[] {
  const values = secretValues(text).map(([, value]) => value);
  return [MARKER, ...values.map((value) => value.startsWith("-----BEGIN") ? btoa(value) : value)];
}

/** Passwords that end a URL's credentials early for a naive parser. */
const ODD_PASSWORDS = ["", "/", "?", "#", "@", " ", '"', "'", "\\", "://", "@a b", "%2F"]
  .map((odd) => `${MARKER}${odd}${MARKER}`).concat(`123/${MARKER}`, `12#${MARKER}`);

/** Merge patches that have a secret in a field that the schema does not call secret. */
export const EMBEDDED_SECRETS: readonly object[] = [
  ...ODD_PASSWORDS.map((password) => mirror(`https://bot:${password}@mirror.example`)),
  mirror(`https://${MARKER}@mirror.example`),
  mirror(`https://mirror.example/v2?sig=${MARKER}`),
  { machine: { registries: { config: { [`https://bot:${MARKER}@a.example`]: { auth: {} } } } } },
  { machine: { registries: { mirrors: { [`bot:${MARKER}@a.example`]: { endpoints: ["a"] } } } } },
  { machine: { install: { image: `bot:${MARKER}@a.example/installer:v1` } } },
  ...[
    `talos.config=https://a.example/${MARKER}`,
    `ds=nocloud;s=https://a.example/${MARKER}/`,
    `proxy=bot:${MARKER}@a.example:3128`,
    `rd.iscsi.password=${MARKER}&${MARKER}`,
    `api_key="${MARKER} ${MARKER}"`,
  ].map((argument) => ({ machine: { install: { extraKernelArgs: [argument] } } })),
  { machine: { kubelet: { extraArgs: { "license-key": MARKER } } } },
  { machine: { kubelet: { extraConfig: { staticPodURLHeader: { "X-Who": [MARKER] } } } } },
  { machine: { nodeAnnotations: { "a.example/api-token": MARKER } } },
  { cluster: { apiServer: { extraArgs: { "oidc-client-secret": MARKER } } } },
  { cluster: { etcd: { extraArgs: { "discovery-password": MARKER } } } },
  { cluster: { scheduler: { config: { extenders: [{ urlPrefix: `http://a:${MARKER}@b` }] } } } },
  { cluster: { scheduler: { config: { env: [{ name: "DB_PASSWORD", value: MARKER }] } } } },
  { cluster: { extraManifests: [`https://a.example/a.yaml?private_token=${MARKER}`] } },
  { cluster: { extraManifests: [`https://a.example/v3/import/${MARKER}abcdefgh_c-m.yaml`] } },
];

function mirror(endpoint: string): object {
  return { machine: { registries: { mirrors: { "docker.io": { endpoints: [endpoint] } } } } };
}
