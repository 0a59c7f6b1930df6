/** Runs `rotate-ca`: prepares the new secrets, rolls them out, and prints the next steps. */
import { decodeSecrets, type KeyName, type SecretsBundle } from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { membersOf } from "$lib/kube/mod.ts";
import { localKubernetes } from "../cluster/state.ts";
import { readText, SECRET, writeWhole } from "../files.ts";
import { KubeAccess } from "../kubernetes/access.ts";
import { provenMembers } from "../nodes/control_planes.ts";
import { openRollout } from "../in_turn.ts";
import { printResult } from "../rollout/result.ts";
import type { Session } from "../session.ts";
import { configOf, rotateCa, secretsIn } from "./ca.ts";
import { contextsOfCa, copyTalosconfig, saveContext, staleContextsAdvice } from "./contexts.ts";
import { Login } from "./login.ts";
import { depsOf, progressOf, requireQuorum, restart } from "./node_calls.ts";
import { leftoverSecret, notReplaced, type SecretName, SECRETS, secretsFile } from "./secrets.ts";
import { newKey, replacedSection } from "./steps.ts";
import {
  forgetFormerCas,
  oldestPod,
  renewPodTokens,
  replaceTokens,
  type TokenDeps,
} from "./tokens.ts";

export interface RotationRequest {
  /** The secrets to replace. */
  readonly names: readonly SecretName[];
  /** The file that holds the new secrets. It is created if it doesn't exist. */
  readonly path: string;
  readonly dryRun: boolean;
  /** Overrides the kubeconfig's API server address, unless it is empty. */
  readonly endpoint: string;
  readonly timeoutMs: number;
  readonly pauseMs: number;
  /** How long pods get to pick up their new service account tokens. */
  readonly reloadMs: number;
  readonly skipWorkloadCheck: boolean;
}

/** What the steps of a rotation share. */
interface Rotation extends RotationRequest {
  readonly session: Session;
  readonly login: Login;
  readonly controlPlane: readonly string[];
  readonly deps: TokenDeps;
}

const NEW_FILE_ADVICE = "to rotate again, move that file away, or specify a new one with " +
  "--with-secrets, such as new-secrets-2.yaml";

/** Starts a rotation, or resumes the one that the secrets file belongs to. */
export async function runRotation(session: Session, request: RotationRequest): Promise<void> {
  const { path, dryRun, timeoutMs, pauseMs, skipWorkloadCheck } = request;
  const folder = await session.folder();
  const target = await session.resolvedTarget();
  const context = await session.selection.context();
  const file = await statIfPresent(path) ? await readText(path) : undefined;
  const known = file === undefined ? undefined : decodeSecrets(file);
  using login = new Login(session, target);
  if (known) await login.add(known);
  const endpoint = request.endpoint || await localKubernetes(session);
  const { controlPlane, workers } = await login.call(async (client) => {
    using kube = new KubeAccess(client.withoutNodes(), endpoint);
    return await provenMembers(client, membersOf(await kube.reader.nodes()), "rotate the CAs");
  });
  if (controlPlane.length === 0) {
    throw new Error("Cannot rotate the CAs: Kubernetes lists no control plane nodes");
  }
  const nodes = [...controlPlane, ...workers];
  const pace = { timeoutMs, pauseMs, skipWorkloadCheck, neverUndoes: true };
  await using rollout = dryRun
    ? undefined
    : await openRollout(session, () => login.client, nodes, pace);
  const deps: TokenDeps = {
    ...depsOf(login, nodes, { endpoint, timeoutMs }),
    step: rollout && ((host, run) => rollout.step({ kind: "rotate", host, action: "rotate", run })),
  };
  const rotation = { ...request, endpoint, session, login, controlPlane, deps };
  const secrets = await prepareSecrets(rotation, file, known);
  if (secrets.ca.crt !== known?.ca.crt) await login.add(secrets);
  let isUnchanged = false;
  const rotate = async () => {
    const hasNewKeys = await replaceKeys(rotation, secrets, folder ? undefined : context);
    rollout?.heartbeat.begin("finishing the rotation");
    const hasNewTokens = await finish(rotation, secrets);
    isUnchanged = !hasNewKeys && !hasNewTokens;
    return "the nodes are using the new secrets, and the health checks passed";
  };
  const result = await rollout?.run({ steps: [], edits: new Map(), isBroad: true }, rotate);
  if (!result) await rotate();
  else if (result.end !== "done") {
    const summary = "the rotation did not finish; to resume it, run the command again with the " +
      `same secrets file, "${path}"`;
    return printResult(session.out, { ...result, summary });
  }
  await printNextSteps(rotation, secrets, folder?.secretsPath);
  if (!isUnchanged) return result && printResult(session.out, result);
  const reason = `the nodes already use the secrets in "${path}"; ${NEW_FILE_ADVICE}`;
  if (!result) throw new Error(`Nothing would be rotated: ${reason}`);
  printResult(session.out, {
    ...result,
    end: "stopped",
    summary: `nothing was rotated: ${reason}`,
  });
}

/**
 * Returns the new secrets, and saves them unless this is a dry run.
 *
 * @param file the content of an existing secrets file, which `known` was decoded from
 * @throws {Error} if that file is outdated or belongs to another cluster
 */
async function prepareSecrets(
  { session, login, controlPlane, deps, names, path, dryRun, ...connection }: Rotation,
  file: string | undefined,
  known: SecretsBundle | undefined,
): Promise<SecretsBundle> {
  // Only trust the secrets in a configuration that also has a trusted CA's private key.
  const accepted = [login.target.ca ?? "", known?.ca.crt ?? ""].join("\n");
  const configs = await depsOf(login, controlPlane, connection).configs();
  const present = secretsIn(configs, accepted);
  // The encryption key is never rotated, so it identifies the cluster.
  const keyOf = (one: typeof present) =>
    one.aescbcEncryptionSecret || one.secretboxEncryptionSecret;
  if (known && keyOf(known) !== keyOf(present)) {
    throw new Error(`Cannot use "${path}": it contains another cluster's secrets`);
  }
  const leftover = file && leftoverSecret(file, present, names);
  if (leftover) {
    throw new Error(
      `Cannot use "${path}": the nodes already use its ${SECRETS[leftover].label}. To resume an ` +
        `interrupted rotation, use the same flags as before; ${NEW_FILE_ADVICE}`,
    );
  }
  const now = new Date();
  const includesKubernetes = names.includes("cluster");
  if (includesKubernetes) await requireQuorum(login, controlPlane);
  const next = await secretsFile(file, present, names, {
    now,
    ...includesKubernetes && { oldestPod: await deps.withKube((kube) => oldestPod(kube, now)) },
  });
  const secrets = decodeSecrets(next);
  const replaced = known && replacedSection(
    Object.values(keyGroups(secrets, names)).flat(),
    configs.map(({ node, text }) => configOf(node, text)),
  );
  if (replaced) {
    throw new Error(
      `Cannot use "${path}": the nodes already have a newer ${SECRETS[replaced].label}. ` +
        "To rotate it again, specify a new file with --with-secrets, such as new-secrets-2.yaml",
    );
  }
  if (next !== file && !dryRun) {
    // Write through a symbolic link, which may point to an encrypted disk.
    await writeWhole(file === undefined ? path : await Deno.realPath(path), next, SECRET);
    session.out.text(`${file === undefined ? "created" : "updated"} ${path}`);
  }
  return secrets;
}

/** Returns the keys that are replaced together, by their label in progress lines. */
function keyGroups(secrets: SecretsBundle, names: readonly SecretName[]) {
  const keysOf = (sections: readonly KeyName[]) =>
    sections.filter((name) => names.includes(name)).map((name) => newKey(secrets, name));
  return {
    "the Talos API CA": keysOf(["machine"]),
    "the Kubernetes CAs": keysOf(["cluster", "etcd", "aggregator", "serviceAccount"]),
  };
}

function waitOptions({ session, dryRun, timeoutMs }: Rotation) {
  return { dryRun, timeoutMs, signal: session.signal, say: progressOf(session) };
}

/**
 * Replaces the CAs and keys. Returns false if the nodes already had all of them.
 *
 * @param context the talosconfig context to update. Undefined when a folder is used.
 */
async function replaceKeys(
  rotation: Rotation,
  secrets: SecretsBundle,
  context: string | undefined,
): Promise<boolean> {
  const { session, login, controlPlane, deps, names, reloadMs } = rotation;
  const options = waitOptions(rotation);
  const formerCa = login.target.ca;
  const replacesLogin = names.includes("machine") && !formerCa?.includes(secrets.ca.crt.trim());
  if (replacesLogin && context !== undefined && !rotation.dryRun) await copyTalosconfig(session);
  let isAnyChanged = false;
  for (const [label, keys] of Object.entries(keyGroups(secrets, names))) {
    if (keys.length === 0) continue;
    options.say(`rotating ${label}`);
    const isChanged = await rotateCa({
      ...deps,
      say: options.say,
      controlPlanes: controlPlane,
      trusted: [formerCa ?? "", secrets.ca.crt].join("\n"),
      async saveCredentials(trusted) {
        if (keys[0]?.section !== "machine") return;
        login.preferNew();
        const former = trusted === "both" && formerCa ? [formerCa] : [];
        if (context !== undefined) await saveContext(session, context, secrets, former);
      },
      async restartEtcd(node) {
        await requireQuorum(login, controlPlane, node);
        await restart(login, node, "etcd");
      },
      renewPodTokens: (former) => renewPodTokens(deps, former, { ...options, reloadMs }),
    }, { ...options, keys });
    isAnyChanged ||= isChanged;
  }
  return isAnyChanged;
}

/**
 * Removes the old CAs from Kubernetes, and replaces the join tokens. Returns false if the nodes
 * already had these tokens.
 */
async function finish(rotation: Rotation, secrets: SecretsBundle): Promise<boolean> {
  const { deps, names, dryRun } = rotation;
  const options = waitOptions(rotation);
  if (names.includes("cluster") && !dryRun) await forgetFormerCas(deps, secrets, options);
  const tokens = {
    ...names.includes("machineToken") ? { machine: secrets.machineToken } : {},
    ...names.includes("bootstrapToken") ? { cluster: secrets.bootstrapToken } : {},
  };
  if (Object.keys(tokens).length === 0) return false;
  options.say("rotating the tokens");
  return await replaceTokens(deps, tokens, options);
}

/** @param secretsPath the folder's secrets file, if a folder is used */
async function printNextSteps(
  { session, login, controlPlane, names, path, dryRun }: Rotation,
  { ca }: SecretsBundle,
  secretsPath: string | undefined,
): Promise<void> {
  const { out } = session;
  const say = (line: string) => out.text(out.withCluster(line));
  for (const line of notReplaced(names)) say(line);
  if (dryRun) return say("dry run: nothing was changed; use --dry-run=false to rotate the CAs");
  if (secretsPath !== undefined) {
    say(`now replace "${secretsPath}" with "${path}"; if you use SOPS, encrypt the new file first`);
  }
  // With --folder, the talosconfig hasn't been read yet and may be invalid.
  const talosconfig = await session.talosconfig().catch(() => undefined);
  const stale = talosconfig ? contextsOfCa(talosconfig, login.target.ca, ca.crt) : [];
  if (names.includes("machine") && stale.length > 0) {
    say(staleContextsAdvice(stale, await session.talosconfigPath(), controlPlane[0] ?? ""));
  }
  if (names.includes("cluster")) {
    say(`update your kubeconfig: ${out.command("talosctl kubeconfig --force")}`);
  }
}
