/** Finds the cluster and the bucket on which a backup command works. */
import { Bucket, type BucketAccess } from "$lib/backup/mod.ts";
import { UsageError } from "$lib/cli/mod.ts";
import { type MachineConfig, parseConfig, type SecretsBundle, secretsOf } from "$lib/config/mod.ts";
import { publicCas } from "$lib/http/public_cas.ts";
import { messageOf } from "$lib/text/mod.ts";
import { type Client, makeClient } from "../client/client.ts";
import { readText } from "../files.ts";
import { type Folder, openFolder } from "../folder/mod.ts";
import { findKubectlContext } from "../kubernetes/kubectl_context.ts";
import { readConfig } from "../nodes/machine_configs.ts";
import type { Session } from "../session.ts";

type Environment = Readonly<Record<string, string | undefined>>;

/** Opens a bucket. The environment variables of the AWS command line take precedence over `s3`. */
export async function openBucket(
  s3: BucketAccess,
  env: Environment,
  signal: AbortSignal,
  isLocalCluster = false,
): Promise<Bucket> {
  // The nodes of a local cluster reach this host at their gateway address, 10.0.2.2. On the host
  // itself, that is the loopback address.
  const own = isLocalCluster ? s3.endpoint.replace("//10.0.2.2:", "//127.0.0.1:") : s3.endpoint;
  const endpoint = env.AWS_ENDPOINT_URL_S3 || env.AWS_ENDPOINT_URL || own;
  if (!/^https?:\/\//.test(endpoint)) throw new Error("AWS_ENDPOINT_URL must be an HTTP(S) URL");
  const { AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey = "" } = env;
  const key = accessKeyId && { accessKeyId, secretAccessKey, sessionToken: env.AWS_SESSION_TOKEN };
  const access = { ...s3, endpoint, ...key };
  if (!access.secretAccessKey) {
    throw new Error(
      "No credentials for the backup bucket: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    );
  }
  const ownCas = env.AWS_CA_BUNDLE ? [await readText(env.AWS_CA_BUNDLE)] : [];
  return new Bucket(access, { caCerts: [...publicCas(env), ...ownCas] }, signal);
}

/** Returns the configuration of the control plane that answers `client`. */
export async function runningConfig(client: Client): Promise<MachineConfig> {
  const { text } = await readConfig(client.asControlPlane())
    .catch((error) => client.explainTalos(error));
  const { config } = parseConfig(text);
  if (!config) throw new Error("Cannot parse the node's configuration; use a newer talosctl");
  return config;
}

/** The secrets of a cluster, and the name of their source for messages. */
interface Owner {
  readonly owner: string;
  readonly secrets: SecretsBundle;
}

/**
 * Gives access to the cluster and the bucket of a command. If a folder is selected and no flag
 * names nodes or endpoints, both come from the folder. Otherwise it asks the session's nodes.
 */
export class Place implements Disposable {
  readonly #opened = new DisposableStack();
  #folder: Promise<Folder | undefined> | undefined;

  constructor(
    readonly session: Session,
    readonly flags: {
      bucket?: string;
      virtualHost?: boolean;
      allowEnv?: readonly string[];
    },
  ) {}

  folder(): Promise<Folder | undefined> {
    return this.#folder ??= this.#openFolder();
  }

  async #openFolder(): Promise<Folder | undefined> {
    const { host, given, selection } = this.session;
    const path = selection.useFolder();
    if (path === undefined || given.has("endpoints") || given.has("nodes")) return undefined;
    const folder = await openFolder(host, path, this.flags.allowEnv);
    await findKubectlContext(this.session, folder.secrets.kubernetesCa.crt);
    return folder;
  }

  async client(): Promise<Client> {
    const { session: { signal, host: { env } } } = this;
    const folder = await this.folder();
    if (!folder) return await this.session.client();
    const target = { ...await folder.target(), nodes: folder.nodes.map(({ address }) => address) };
    return this.#opened.use(makeClient(target, { dialMs: 5_000, signal, env }));
  }

  /**
   * Returns the secrets of the cluster, from the folder or else from a control plane. Returns
   * undefined if neither has them. With `--bucket`, the talosconfig may be that of another cluster,
   * so it is used only if `changesNodes` says that the command needs it anyway.
   */
  async secrets(changesNodes = false): Promise<Owner | undefined> {
    const folder = await this.folder();
    if (folder) return { owner: "the cluster folder", secrets: folder.secrets };
    if (this.flags.bucket && !changesNodes) return undefined;
    try {
      const client = await this.client();
      const secrets = secretsOf(await runningConfig(client.withoutNodes()));
      return { owner: "the control plane", secrets };
    } catch {
      this.session.signal.throwIfAborted();
      return undefined;
    }
  }

  async bucket(): Promise<Bucket> {
    const { session: { host: { env }, signal, out }, flags } = this;
    if (flags.bucket) {
      const [, bucket, prefix = ""] = /^(?:s3:\/\/)?([\w.-]+)(\/.*)?$/.exec(flags.bucket) ?? [];
      if (!bucket) throw new UsageError(`--bucket must be s3://NAME/PREFIX, not "${flags.bucket}"`);
      const region = env.AWS_REGION || env.AWS_DEFAULT_REGION || "us-east-1";
      const s3 = { endpoint: `https://s3.${region}.amazonaws.com`, region, bucket, prefix };
      const rest = { accessKeyId: "", secretAccessKey: "", virtualHost: !!flags.virtualHost };
      return this.#opened.use(await openBucket({ ...s3, ...rest }, env, signal));
    }
    const folder = await this.folder();
    let s3;
    let client;
    try {
      client = await this.client();
      const node = folder?.nodes.find(({ role }) => role === "control-plane");
      const config = node
        ? folder!.render(node).config
        : await runningConfig(client.withoutNodes());
      s3 = config.cluster.backup?.s3;
      if (!s3) {
        throw new Error(`cluster.backup is not set${folder ? " in the cluster folder" : ""}`);
      }
    } catch (error) {
      signal.throwIfAborted();
      throw new Error(
        `Cannot determine the backup bucket (specify it with --bucket): ${messageOf(error)}`,
      );
    }
    if (env.AWS_ACCESS_KEY_ID) {
      out.note("using AWS_ACCESS_KEY_ID instead of the access key in cluster.backup");
    }
    const isLocal = client.balancer.first.startsWith("127.");
    return this.#opened.use(await openBucket(s3, env, signal, isLocal));
  }

  [Symbol.dispose](): void {
    this.#opened.dispose();
  }
}
