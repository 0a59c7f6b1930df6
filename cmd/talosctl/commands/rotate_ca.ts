import { Buffer } from "node:buffer";
import { flag, parseDurationMs } from "$lib/cli/mod.ts";
import {
  createAdminIdentity,
  decodeSecrets,
  type KeyName,
  type SecretsBundle,
} from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { membersOf } from "$lib/health/mod.ts";
import { CA_STATUS_IDS, CaStatus, type CaStatusSpec } from "$lib/resources/mod.ts";
import { splitCertificates } from "$lib/pki/mod.ts";
import {
  addContext,
  changeTalosconfig,
  contextOf,
  type Talosconfig,
  useContext,
} from "$lib/talosconfig/mod.ts";
import { shellWord } from "$lib/text/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { configOf, rotateCa, secretsIn } from "../rotation/ca.ts";
import type { Client } from "../client/client.ts";
import { NodesError } from "../client/errors.ts";
import { getSpec } from "../client/resources.ts";
import { readText, SECRET, writeWhole } from "../files.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import { provenMembers } from "../nodes/control_planes.ts";
import { awaitVerdict, readChanges } from "../nodes/config_verdict.ts";
import { readConfig, refusalText, SKIP_WORKLOAD_CHECK } from "../nodes/machine_configs.ts";
import { encoding } from "../output/printer.ts";
import { PACE_FLAGS, RESULT_OUTPUT } from "../rollout/flags.ts";
import { openRollout } from "../rollout/in_turn.ts";
import { printResult } from "../rollout/result.ts";
import { Login, withRemedy } from "../rotation/login.ts";
import { type SecretName, secretsFile } from "../rotation/secrets.ts";
import { newKey, replacedSection } from "../rotation/steps.ts";
import {
  forgetFormerCas,
  oldestPod,
  renewPodTokens,
  replaceTokens,
  type TokenDeps,
} from "../rotation/tokens.ts";
import { command, type Session } from "../session.ts";
import { localKubernetes } from "../cluster/state.ts";

export const rotateCaCommand = command({
  description:
    `All nodes accept the new CAs, then get certificates of them, then stop accepting the previous ones.
The key of service accounts and the tokens with which machines join are replaced, too.
By default the command only shows what it would do. Start it with --dry-run=false to replace the CAs.
A rotation that was interrupted continues when the command is started again with the same secrets file.`,
  flags: {
    dryRun: flag.boolean("only show what would be done", { fallback: true }),
    k8sEndpoint: flag.string("use endpoint instead of kubeconfig default"),
    kubernetes: flag.boolean("replace the CAs of Kubernetes, etcd and the aggregator", {
      fallback: true,
    }),
    output: RESULT_OUTPUT,
    pause: PACE_FLAGS.pause,
    skipWorkloadCheck: SKIP_WORKLOAD_CHECK,
    serviceAccount: flag.boolean("with --kubernetes, replace the key of service accounts", {
      fallback: true,
    }),
    talos: flag.boolean("replace the CA of the machine API", { fallback: true }),
    tokenReload: flag.duration("time for pods to read their new service account tokens", {
      fallback: parseDurationMs("1m"),
    }),
    tokens: flag.boolean("replace machine.token with --talos, cluster.token with --kubernetes", {
      fallback: true,
    }),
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
    const { out, signal } = session;
    out.encode = await encoding(flags.output);
    const names = SECRET_NAMES.filter((name) => SECRETS[name].flags.every((one) => flags[one]));
    const folder = await session.folder();
    const target = await session.resolvedTarget();
    const context = await session.selection.context();
    const file = await statIfPresent(path) ? await readText(path) : undefined;
    const known = file === undefined ? undefined : decodeSecrets(file);
    using login = new Login(session, target);
    if (known) await login.add(known);
    const endpoint = flags.k8sEndpoint || await localKubernetes(session);
    const { controlPlane, workers } = await login.call(async (client) => {
      using kube = new KubeAccess(client.withoutNodes(), endpoint);
      return await provenMembers(client, membersOf(await kube.reader.nodes()), "replace the CAs");
    });
    if (controlPlane.length === 0) {
      throw new Error("Cannot replace the CAs: Kubernetes has no control plane nodes");
    }
    const nodes = [...controlPlane, ...workers];
    const { pause: pauseMs, skipWorkloadCheck } = flags;
    await using rollout = dryRun
      ? undefined
      : await openRollout(session, () => login.client, nodes, {
        timeoutMs,
        pauseMs,
        skipWorkloadCheck,
        neverUndoes: true,
      });
    // The secrets in a configuration count only with the key of a trusted CA.
    const accepted = [target.ca ?? "", known?.ca.crt ?? ""].join("\n");
    const configs = await depsOf(login, controlPlane, { endpoint, timeoutMs }).configs();
    const present = secretsIn(configs, accepted);
    // No rotation replaces this one.
    const keyOf = (one: typeof present) =>
      one.aescbcEncryptionSecret || one.secretboxEncryptionSecret;
    if (known && keyOf(known) !== keyOf(present)) {
      throw new Error(`Cannot use "${path}": it has the secrets of another cluster`);
    }
    const deps: TokenDeps = {
      ...depsOf(login, nodes, { endpoint, timeoutMs }),
      step: rollout &&
        ((host, run) => rollout.step({ kind: "rotate", host, action: "rotate", run })),
    };
    const now = new Date();
    if (flags.kubernetes) await requireQuorum(login, controlPlane);
    const next = await secretsFile(file, present, names, {
      now,
      ...flags.kubernetes ? { oldestPod: await deps.withKube((kube) => oldestPod(kube, now)) } : {},
    });
    const secrets = decodeSecrets(next);
    const keysOf = (sections: readonly KeyName[]) =>
      sections.filter((name) => names.includes(name)).map((name) => newKey(secrets, name));
    const groups = {
      "the CA of the machine API": keysOf(["machine"]),
      "the CAs of Kubernetes": keysOf(["cluster", "etcd", "aggregator", "serviceAccount"]),
    };
    const replaced = known && replacedSection(
      Object.values(groups).flat(),
      configs.map(({ node, text }) => configOf(node, text)),
    );
    if (replaced) {
      throw new Error(
        `Cannot use "${path}": the nodes have a newer ${SECRETS[replaced].label}. ` +
          "To replace that one, set a new file with --with-secrets",
      );
    }
    if (next !== file && !dryRun) {
      // Keeps a symbolic link, for example to an encrypted disk.
      const target = file === undefined ? path : await Deno.realPath(path);
      await writeWhole(target, next, SECRET);
      out.text(`${file === undefined ? "created" : "updated"} ${path}`);
    }
    if (secrets.ca.crt !== known?.ca.crt) await login.add(secrets);
    const say = (line: string) => out.text(out.withCluster(line));
    const options = { dryRun, timeoutMs, signal, say: progressOf(session) };
    let isUnchanged = false;
    const rotate = async () => {
      for (const [label, keys] of Object.entries(groups)) {
        if (keys.length === 0) continue;
        options.say(`replacing ${label}`);
        const isChanged = await rotateCa({
          ...deps,
          say: options.say,
          controlPlanes: controlPlane,
          trusted: [target.ca ?? "", secrets.ca.crt].join("\n"),
          async saveCredentials(trusted) {
            const former = trusted === "both" && target.ca ? [target.ca] : [];
            if (keys[0]?.section === "machine") {
              login.preferNew();
              if (!folder) await saveContext(session, context, secrets, former);
            }
          },
          async restartEtcd(node) {
            await requireQuorum(login, controlPlane, node);
            await restart(login, node, "etcd");
          },
          renewPodTokens: (former) =>
            renewPodTokens(deps, former, { ...options, reloadMs: flags.tokenReload }),
        }, { ...options, keys });
        isUnchanged ||= !isChanged;
      }
      rollout?.heartbeat.begin("finishing the rotation");
      if (flags.kubernetes && !dryRun) await forgetFormerCas(deps, secrets, options);
      const tokens = {
        ...names.includes("machineToken") ? { machine: secrets.machineToken } : {},
        ...names.includes("bootstrapToken") ? { cluster: secrets.bootstrapToken } : {},
      };
      if (Object.keys(tokens).length > 0) {
        options.say("replacing the tokens");
        await replaceTokens(deps, tokens, options);
      }
      return "the nodes have the new secrets, and all that worked before works";
    };
    const result = await rollout?.run({ steps: [], edits: new Map(), isBroad: true }, rotate);
    if (!result) await rotate();
    else if (result.end !== "done") {
      const summary =
        `the rotation is not complete: run the command again with the file "${path}" ` +
        "to continue";
      return printResult(out, { ...result, summary });
    }
    if (isUnchanged) {
      say(
        `the nodes have the CAs in "${path}": to create new ones, set a new file with --with-secrets`,
      );
    }
    // With --folder, the talosconfig has not been read yet, and may be invalid.
    const talosconfig = dryRun ? undefined : await session.talosconfig().catch(() => undefined);
    const stale = talosconfig ? contextsOfCa(talosconfig, target.ca, secrets.ca.crt) : [];
    for (const line of notReplaced(names)) say(line);
    if (folder && !dryRun) {
      say(`now replace "${folder.secretsPath}" by "${path}"; if you use SOPS, encrypt it first`);
    }
    if (flags.talos && stale.length > 0) {
      say(staleContextsAdvice(stale, await session.talosconfigPath(), controlPlane[0] ?? ""));
    }
    if (dryRun) {
      say("nothing was changed: use --dry-run=false to replace the CAs");
    } else if (flags.kubernetes) {
      say(`replace your kubeconfig: ${out.command("talosctl kubeconfig --force")}`);
    }
    if (result) printResult(out, result);
  },
});

/** What the user calls each secret, and the flags that all have to be set to replace it. */
const SECRETS = {
  machine: { label: "CA of the machine API", flags: ["talos"] },
  cluster: { label: "CA of Kubernetes", flags: ["kubernetes"] },
  etcd: { label: "CA of etcd", flags: ["kubernetes"] },
  aggregator: { label: "CA of the aggregator", flags: ["kubernetes"] },
  serviceAccount: { label: "key of service accounts", flags: ["kubernetes", "serviceAccount"] },
  machineToken: { label: "machine.token", flags: ["talos", "tokens"] },
  bootstrapToken: { label: "cluster.token", flags: ["kubernetes", "tokens"] },
} as const satisfies Record<SecretName, unknown>;

const SECRET_NAMES = Object.keys(SECRETS) as SecretName[];

/** Returns the lines that name the secrets which a rotation of `names` leaves as they are. */
function notReplaced(names: readonly SecretName[]): string[] {
  return [
    "not replaced:",
    ...SECRET_NAMES.filter((name) => !names.includes(name)).map((name) => {
      const { label, flags } = SECRETS[name];
      const options = flags.map((one) => `--${one.replace("Account", "-account")}`);
      return ` - ${label}: run the command with ${options.join(" ")}`;
    }),
    " - the encryption key: it gives no access, but decrypts the Secrets in snapshots " +
    'of etcd; see "Replace the encryption key" in docs/secrets.md',
    " - secrets that you added, such as disk passphrases, WireGuard keys and registry passwords: " +
    'change them with "talosctl edit machineconfig"',
  ];
}

/**
 * Returns the contexts that trust one of the CAs in `former` (PEM), but not the one that replaced
 * it.
 */
function contextsOfCa(config: Talosconfig, former: string | undefined, next: string): string[] {
  const replaced = splitCertificates(former ?? "").filter((crt) => crt.trim() !== next.trim());
  return config.names.filter((name) => {
    const ca = Buffer.from(config.find(name)?.ca ?? "", "base64").toString();
    return replaced.some((crt) => ca.includes(crt.trim())) && !ca.includes(next.trim());
  });
}

function staleContextsAdvice(contexts: readonly string[], path: string, node: string): string {
  const config = `talosctl --talosconfig ${shellWord(path)} config`;
  return [
    `the nodes no longer accept the credentials in these contexts: ${contexts.join(", ")}`,
    ...contexts.map((name) => ` - remove ${name}: "${config} remove ${shellWord(name)}"`),
    ` - create new credentials: "talosctl -n ${node} config new new-talosconfig"`,
    ` - add them: "${config} merge new-talosconfig"`,
  ].join("\n");
}

/** Returns a function that prints a progress line, which is repeated while nothing else happens. */
function progressOf({ out, heartbeat }: Session): (line: string) => void {
  return (line) => {
    out.text(out.withCluster(line));
    heartbeat.repeat(line);
  };
}

/** @param endpoint replaces the address of Kubernetes in the kubeconfig, unless it is empty */
function depsOf(
  login: Login,
  nodes: readonly string[],
  { endpoint, timeoutMs }: { readonly endpoint: string; readonly timeoutMs: number },
): TokenDeps {
  return {
    configs: () =>
      Promise.all(
        nodes.map((node) =>
          login.callWithRetry(async (client) => ({ ...await readConfig(client.only(node)), node }))
            .catch((error) => Promise.reject(withRemedy(node, error)))
        ),
      ),
    async change(node, change) {
      const reference = await login.callWithRetry(async (client) => {
        const config = await readConfig(client.only(node));
        return await config.apply(change(config.text), { immediate: true, onReboot: false });
      });
      // The change may make the node refuse the credentials that have sent it.
      const read = () => login.call((client) => readChanges(client.only(node)));
      const { signal } = login.session;
      const say = (line: string) => progressOf(login.session)(`${node}: ${line}`);
      if (reference) await awaitVerdict(reference, read, { timeoutMs, signal, say });
    },
    status: (node, section) => login.call((client) => statusOf(client.only(node), section)),
    restartKubelet: (node) => restart(login, node, "kubelet"),
    withKube: (work) =>
      login.call(async (client) => {
        using kube = new KubeAccess(client.withoutNodes(), endpoint);
        return await work(await kube.client());
      }),
  };
}

async function statusOf(client: Client, section: KeyName): Promise<CaStatusSpec> {
  const status = await getSpec(client, CaStatus, CA_STATUS_IDS[section]);
  if (!status) throw new NodesError(client.failures);
  return status;
}

async function restart(login: Login, node: string, id: string): Promise<void> {
  await login.call((client) =>
    client.only(node).unary(MachineService.method.serviceRestart, { id })
  );
}

/**
 * Checks that the members of etcd are these control planes, and that all of them have a leader. A
 * member that the rotation does not reach would be locked out.
 *
 * @param restarting the control plane whose member is about to restart, and need not work
 */
async function requireQuorum(
  login: Login,
  controlPlanes: readonly string[],
  restarting?: string,
): Promise<void> {
  const { etcdStatus, etcdMemberList } = MachineService.method;
  const fault = (why: string) => new Error(`Cannot replace the CA of etcd: ${why}`);
  for (const node of controlPlanes.filter((node) => node !== restarting)) {
    const [status, list] = await login.call(async (client) =>
      [
        (await client.only(node).unary(etcdStatus, {}))[0]?.message.memberStatus,
        (await client.only(node).unary(etcdMemberList, { queryLocal: true }))[0]?.message.members,
      ] as const
    ).catch((error) => {
      throw fault(`its member on ${node} does not respond: ${refusalText(error)}`);
    });
    if (!status?.leader || status.isLearner) {
      throw fault(`its member on ${node} is not healthy; see "talosctl -n ${node} service etcd"`);
    }
    if (list?.length === controlPlanes.length) continue;
    throw fault(
      `it has the members ${list?.join(", ")}, but Kubernetes lists ${controlPlanes.length} ` +
        'control planes; remove lost members with "talosctl etcd remove-member"',
    );
  }
}

/** Replaces the credentials of a context, which then trusts the new CA and the CAs in `former`. */
async function saveContext(
  session: Session,
  name: string,
  { ca }: SecretsBundle,
  former: readonly string[],
): Promise<void> {
  const { out } = session;
  const path = await session.talosconfigPath();
  const admin = await createAdminIdentity({ ca, now: new Date() });
  const trusted = [ca.crt, ...former].join("\n");
  await changeTalosconfig(Deno, path, (config) => {
    const context = contextOf({ ca: trusted, ...admin }, config.select(name));
    const next = addContext(config, name, context);
    return config.find(config.current) ? useContext(next, config.current) : next;
  });
  out.text(`updated context "${name}" in ${path}`);
}
