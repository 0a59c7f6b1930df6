import { Buffer } from "node:buffer";
import { parse } from "yaml";
import { flag, parseDurationMs } from "$lib/cli/mod.ts";
import { systemClock } from "$lib/clock/mod.ts";
import { createAdminIdentity, decodeSecrets, type SecretsBundle } from "$lib/config/mod.ts";
import { membersOf } from "$lib/health/mod.ts";
import { CaStatus, type CaStatusSpec, KUBERNETES_CAS, MACHINE_CAS } from "$lib/resources/mod.ts";
import { splitCertificates } from "$lib/pki/mod.ts";
import {
  addContext,
  changeTalosconfig,
  contextOf,
  type Talosconfig,
  useContext,
} from "$lib/talosconfig/mod.ts";
import { ResourceService } from "$proto/resource/resource_pb.ts";
import {
  renewalPatch,
  replacedSection,
  rotateCa,
  type RotationDeps,
  secretsFile,
  secretsIn,
  type Section,
} from "../ca_rotation.ts";
import { type Client, makeClient } from "../client/client.ts";
import { DialError } from "../client/endpoints.ts";
import { NodesError, RpcError } from "../client/errors.ts";
import { readText, SECRET, statIfPresent, writeWhole } from "../files.ts";
import { KubeAccess } from "./health.ts";
import { machineConfigOf, refusalText } from "../machine_configs.ts";
import { command, type Session } from "../session.ts";
import { resolveTarget, type Target } from "../target.ts";
import { localKubernetes } from "../cluster/state.ts";

/** `talosctl rotate-ca` */
export const rotateCaCommand = command({
  description:
    `All nodes accept the new CA, then get certificates of it, then stop accepting the previous one.
By default the command only shows what it would do. Start it with --dry-run=false to replace the CAs.
A rotation that was interrupted continues when the command is started again with the same secrets file.`,
  flags: {
    dryRun: flag.boolean("only show what would be done", { fallback: true }),
    k8sEndpoint: flag.string("use endpoint instead of kubeconfig default"),
    kubernetes: flag.boolean("replace the CA of Kubernetes", { fallback: true }),
    talos: flag.boolean("replace the CA of the machine API", { fallback: true }),
    waitTimeout: flag.duration("timeout to wait for each change of each node", {
      fallback: parseDurationMs("15m"),
    }),
    withSecrets: flag.string(
      "file with the secrets of the cluster after the rotation, created if it does not exist",
      { fallback: "new-secrets.yaml" },
    ),
  },
  async run(flags, session: Session) {
    const { dryRun, waitTimeout: timeoutMs, withSecrets: path } = flags;
    const sections: Section[] = [
      ...(flags.talos ? ["machine" as const] : []),
      ...(flags.kubernetes ? ["cluster" as const] : []),
    ];
    const { files } = session.host;
    const config = await session.talosconfig();
    const target = resolveTarget(config, session.target, await session.talosconfigPath());
    // The user may select another context while the command runs.
    const context = session.target.context || config.current;
    const file = await statIfPresent(files, path) ? await readText(files, path) : undefined;
    const known = file === undefined ? undefined : decodeSecrets(file);
    using login = new Login(session, target);
    if (known) await login.add(known);
    const endpoint = flags.k8sEndpoint || await localKubernetes(session);
    const { controlPlane, workers } = await login.call(async (client) => {
      using kube = new KubeAccess(client.withoutNodes(), endpoint);
      return membersOf(await kube.reader.nodes());
    });
    if (controlPlane.length === 0) {
      throw new Error("Cannot replace the CAs: Kubernetes has no control plane nodes");
    }
    // The node that listed the control planes may be a compromised worker, so accept only secrets of a trusted CA.
    const accepted = [target.ca ?? "", known?.ca.crt ?? ""].join("\n");
    const configs = await depsOf(session, login, controlPlane).configs();
    const present = secretsIn(configs, accepted);
    if (known && known.etcdCa.key !== present.etcdCa.key) {
      throw new Error(`Cannot use "${path}": it has the secrets of another cluster`);
    }
    const next = await secretsFile(file, present, sections, new Date());
    const secrets = decodeSecrets(next);
    const replaced = known && replacedSection(known, configs, sections);
    if (replaced) {
      throw new Error(
        `Cannot use "${path}": the nodes have a newer CA of ${NAMES[replaced]}. ` +
          "To replace that one, set a new file with --with-secrets",
      );
    }
    if (next !== file && !dryRun) {
      // Keeps a symbolic link, for example to an encrypted disk.
      const target = file === undefined ? path : await files.realPath(path);
      await writeWhole(files, target, next, SECRET);
      session.out.line(`${file === undefined ? "created" : "updated"} ${path}`);
    }
    if (secrets.ca.crt !== known?.ca.crt) await login.add(secrets);
    const deps = {
      ...depsOf(session, login, [...controlPlane, ...workers]),
      controlPlanes: controlPlane,
      trusted: [target.ca ?? "", secrets.ca.crt].join("\n"),
    };
    let unchanged = 0;
    for (const section of sections) {
      const isMachine = section === "machine";
      session.out.line(`replacing the CA of ${NAMES[section]}`);
      const isChanged = await rotateCa({
        ...deps,
        saveCredentials: async (trusted) => {
          const former = trusted === "both" && target.ca ? [target.ca] : [];
          if (isMachine) await saveContext(session, context, secrets, former);
        },
      }, {
        section,
        to: isMachine ? secrets.ca : secrets.kubernetesCa,
        more: isMachine ? [] : renewalPatch(secrets),
        dryRun,
        timeoutMs,
        signal: session.signal,
      }).catch((error) => {
        if (!dryRun) {
          session.out.note(
            `the rotation is not complete: run the command again with the file "${path}" to continue`,
          );
        }
        throw error;
      });
      if (!isChanged) unchanged++;
    }
    if (unchanged > 0) {
      session.out.line(
        `the nodes have the CAs in "${path}": to create new ones, set a new file with --with-secrets`,
      );
    }
    const stale = dryRun
      ? []
      : contextsOfCa(await session.talosconfig(), target.ca, secrets.ca.crt);
    if (flags.talos && stale.length > 0) {
      session.out.line(
        `the nodes refuse the credentials in other contexts: replace those of ${stale.join(", ")}`,
      );
    }
    if (dryRun) {
      session.out.line("nothing was changed: use --dry-run=false to replace the CAs");
    } else if (flags.kubernetes) {
      session.out.line("replace your kubeconfig: talosctl kubeconfig --force");
    }
  },
});

/** Returns the contexts that trust one of the CAs in `former` (PEM), but not the one that replaced it. */
function contextsOfCa(config: Talosconfig, former: string | undefined, next: string): string[] {
  const replaced = splitCertificates(former ?? "").filter((crt) => crt.trim() !== next.trim());
  return config.names.filter((name) => {
    const ca = Buffer.from(config.find(name)?.ca ?? "", "base64").toString();
    return replaced.some((crt) => ca.includes(crt.trim())) && !ca.includes(next.trim());
  });
}

const NAMES: Readonly<Record<Section, string>> = {
  machine: "the machine API",
  cluster: "Kubernetes",
};

function depsOf(
  { out }: Session,
  login: Login,
  nodes: readonly string[],
): Omit<RotationDeps, "saveCredentials" | "controlPlanes" | "trusted"> {
  return {
    configs: () =>
      Promise.all(
        nodes.map((node) =>
          login.callWithRetry(async (client) => ({ ...await machineConfigOf(client, node), node }))
            .catch((error) => Promise.reject(withRemedy(node, error)))
        ),
      ),
    change: (node, change) =>
      login.callWithRetry(async (client) => {
        const config = await machineConfigOf(client, node);
        await config.apply(change(config.text), { immediate: true, onReboot: false });
      }),
    status: (node, section) => login.call((client) => statusOf(client.only(node), section)),
    say: (line) => out.line(line),
  };
}

async function statusOf(client: Client, section: Section): Promise<CaStatusSpec> {
  const { namespace, type } = CaStatus;
  const id = section === "machine" ? MACHINE_CAS : KUBERNETES_CAS;
  const answers = await client.unary(ResourceService.method.get, { namespace, type, id });
  const yaml = answers.find(({ message }) => message.resource)?.message.resource?.spec?.yaml;
  if (!yaml) throw new NodesError(client.failures);
  return parse(new TextDecoder().decode(yaml));
}

/** Replaces the credentials of a context, which then trusts the new CA and the CAs in `former`. */
async function saveContext(
  session: Session,
  name: string,
  { ca }: SecretsBundle,
  former: readonly string[],
): Promise<void> {
  const { host: { files }, out } = session;
  const path = await session.talosconfigPath();
  const admin = await createAdminIdentity({ ca, now: new Date() });
  const trusted = [ca.crt, ...former].join("\n");
  await changeTalosconfig(files, path, (config) => {
    const context = contextOf({ ca: trusted, ...admin }, config.select(name));
    const next = addContext(config, name, context);
    return config.find(config.current) ? useContext(next, config.current) : next;
  });
  out.line(`updated context "${name}" in ${path}`);
}

/** How long to repeat a call to a node that does not respond, and the pause between the calls. */
const BUSY_MS = 120_000;
const RETRY_MS = 1_000;
/** The statuses of such calls. */
const NO_RESPONSE = /code = (Unavailable|DeadlineExceeded) /;

/** Clients with credentials of the previous and the new CA. Nodes always accept at least one of them. */
class Login implements Disposable {
  #clients: Client[] = [];

  constructor(readonly session: Session, readonly target: Target) {
    this.#connect(target);
  }

  /** Adds credentials of the CA in the new secrets. */
  async add({ ca }: SecretsBundle): Promise<void> {
    const { crt, key } = await createAdminIdentity({ ca, now: new Date() });
    const both = { ...this.target, ca: [this.target.ca ?? "", ca.crt].join("\n") };
    for (const client of this.#clients.splice(0)) client[Symbol.dispose]();
    this.#connect(both);
    this.#connect({ ...both, cert: crt, key });
  }

  #connect(target: Target): void {
    const { signal, host: { env } } = this.session;
    this.#clients.push(makeClient(target, { dialMs: 5_000, signal, env }));
  }

  /** Calls with the credentials that worked last, and with the others when the nodes refuse them. */
  async call<T>(work: (client: Client) => Promise<T>): Promise<T> {
    const refusals: unknown[] = [];
    for (const client of [...this.#clients]) {
      try {
        const result = await work(client);
        this.#clients.sort((a, b) => Number(b === client) - Number(a === client));
        return result;
      } catch (error) {
        if (!isRefusal(error)) throw error;
        refusals.push(error);
      }
    }
    throw refusals[0];
  }

  /** Calls like `call`, and again for a while if a node does not respond, as it may be busy. */
  async callWithRetry<T>(work: (client: Client) => Promise<T>): Promise<T> {
    const { signal } = this.session;
    const deadline = performance.now() + BUSY_MS;
    for (;;) {
      try {
        return await this.call(work);
      } catch (error) {
        if (!isWithoutResponse(error) || performance.now() >= deadline) throw error;
      }
      await systemClock.sleep(RETRY_MS, signal);
      signal.throwIfAborted();
    }
  }

  [Symbol.dispose](): void {
    for (const client of this.#clients) client[Symbol.dispose]();
  }
}

/** Returns the error for a node whose configuration cannot be read, with a remedy if it does not respond. */
export function withRemedy(node: string, error: unknown): unknown {
  if (!(error instanceof NodesError) || !isWithoutResponse(error)) return error;
  return new Error(
    `Cannot replace the CA: ${
      refusalText(error)
    }. Start ${node}, or remove its Node object if it is ` +
      "lost, and run the command again",
    { cause: error },
  );
}

function isRefusal(error: unknown): boolean {
  return error instanceof DialError ||
    (error instanceof RpcError && error.status === "Unauthenticated");
}

function isWithoutResponse(error: unknown): boolean {
  if (error instanceof NodesError) {
    return error.failures.every(({ reason }) => NO_RESPONSE.test(reason));
  }
  return error instanceof DialError ||
    (error instanceof RpcError && NO_RESPONSE.test(`code = ${error.status} `));
}
