/** Causes a failure, checks what `why` says, follows its advice, and checks the application. */
import assert from "node:assert/strict";
import { dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { type Explanation, isSerious } from "$lib/diagnosis/mod.ts";
import { problemType } from "$lib/problems/mod.ts";
import { messageOf, shellWord } from "$lib/text/mod.ts";
import { say } from "../../support/served_images.ts";
import {
  askWhy,
  describe,
  listCauses,
  report,
  secondsSince,
  untilRecovered,
  WORKER,
} from "../_cases.ts";
import { Shop } from "../_shop.ts";
import { at } from "../_why.ts";
import { type ContainerCluster, eventually } from "../containers.ts";
import type { Failure } from "./row.ts";

const LIMIT_MS = 110_000;
const RECOVERY_MS = 240_000;
const PAUSE_MS = 3_000;
const DESTRUCTIVE =
  /\b(reset|eras(e|ing)|wipe|delete (the |this |its )?node|remove-member|recover-from|snapshot)\b/i;

/** Whether a cause says only that the host of the test is overloaded. */
function isLoadOfHost({ code, minor }: Explanation): boolean {
  return code === "node.starved" && minor;
}

/** Whether a cause says only that a pod has just begun to fail, or is starting. */
function isNewWorkload({ code, confirmed }: Explanation): boolean {
  return problemType(code).area === "workload" && !confirmed;
}

function isRightCause(cluster: ContainerCluster, failure: Failure, first: Explanation): boolean {
  const { says, place = /^/, node, code = first.code } = failure;
  const text = [describe(first), ...first.consequences.map((one) => one.code)].join("\n");
  if (code !== first.code || !says.test(text) || !place.test(text)) return false;
  const { before, neverAdvises } = failure;
  if (before && !first.changes.some(({ description }) => before.test(description))) return false;
  if (neverAdvises?.test(first.remedy) || failure.isSerious && !isSerious(first)) return false;
  if (node === undefined) return true;
  const { ip, name, address } = cluster.node(node);
  return [ip, name, address].some((word) => text.includes(word));
}

function isDestructive({ code, remedy }: Explanation): boolean {
  // Nothing less gives the name of a Node to a kubelet that has lost its key.
  if (code === "kubelet.notApproved") return false;
  return DESTRUCTIVE.test(remedy.replace(/\b(do not|never) [^;.]*/gi, ""));
}

function nodeFlags(cluster: ContainerCluster, { asksNode, node }: Failure): string[] {
  if (!asksNode || !node) return [];
  return asksNode === "viaControlPlane" ? ["-n", cluster.node(node).ip] : at(cluster, node);
}

/**
 * Asks `why` until it lists a right cause first in two calls. Returns that cause, or undefined if
 * the failure has ended before.
 *
 * @param old the minor causes from before this row, which prove nothing
 */
async function diagnose(cluster: ContainerCluster, failure: Failure, old: readonly string[]) {
  const startMs = performance.now();
  const flags = nodeFlags(cluster, failure);
  let first: Explanation | undefined;
  for (let wasRight = false; wasRight || performance.now() - startMs < LIMIT_MS;) {
    await sleep(PAUSE_MS);
    const { causes, history } = await askWhy(cluster, flags)
      .catch(() => ({ causes: [], history: [] }));
    assert.deepEqual(causes.filter(isDestructive).map(describe), [], "the advice is destructive");
    const elapsedSeconds = (performance.now() - startMs) / 1_000;
    // A repair that has left no symptom is history at once.
    const repair = history.find((event) =>
      failure.repair === "node" && (event.ageSeconds ?? Infinity) <= elapsedSeconds &&
      isRightCause(cluster, failure, event)
    );
    const counted = causes.filter((cause) => failure.countsAtOnce || !isNewWorkload(cause));
    first = repair ??
      counted.find((cause) => !old.includes(describe(cause)) && !isLoadOfHost(cause));
    if (!first && await failure.isRepaired?.(cluster)) return undefined;
    const isRight = first !== undefined && isRightCause(cluster, failure, first);
    // The repair of a node can be faster than the next call.
    if (isRight && (wasRight || failure.repair === "node")) return first;
    wasRight = isRight;
  }
  throw new Error(`not named: ${first ? describe(first) : "no known problem"}`);
}

/** Pastes the last command of a remedy into a shell. */
export async function followAdvice(
  cluster: ContainerCluster,
  { remedy }: Explanation,
  { edit, node = WORKER }: Pick<Failure, "edit" | "node"> = {},
): Promise<void> {
  const command = remedy.match(/(?<=")(talosctl|kubectl) [^"]*(?=")/g)?.at(-1);
  assert.ok(command, `the advice has no command: ${remedy}`);
  const { user, kubectl } = cluster;
  const [talosctl, env] = user.commandLine([]);
  const editor = edit ? ["sed", "-i", edit] : ["cp", cluster.configFile(node)];
  const script = (words: string[]) => `#!/bin/sh\nexec ${words.map(shellWord).join(" ")} "$@"\n`;
  await user.file("talosctl", script(talosctl), 0o700);
  const { success, stderr } = await new Deno.Command("sh", {
    args: ["-c", command],
    // A command such as `talosctl support` writes a file.
    cwd: user.home,
    env: {
      ...env,
      PATH: [user.home, dirname(kubectl.program), Deno.env.get("PATH")].join(":"),
      KUBECONFIG: kubectl.kubeconfig,
      EDITOR: await user.file("editor", script(editor), 0o700),
    },
    stdin: "null",
  }).output();
  assert.ok(success, `${command}: ${new TextDecoder().decode(stderr)}`);
}

/** Waits until `why` lists no cause any more, and the application works. */
async function untilRepaired(cluster: ContainerCluster, failure: Failure): Promise<void> {
  let { laterAdvice } = failure;
  await eventually(async () => {
    await sleep(PAUSE_MS);
    const left = (await listCauses(cluster)).filter(({ code }) => code !== "node.starved");
    if (left[0] && laterAdvice?.test(describe(left[0]))) {
      laterAdvice = undefined;
      await followAdvice(cluster, left[0]);
    }
    assert.ok(left.length === 0, `not repaired: ${left.map(describe).join("\n")}`);
    const shop = new Shop(cluster);
    await shop.kubectl("rollout", "status", "deployments,daemonsets,statefulsets", "--timeout=10s");
    await shop.works();
  }, failure.recoveryMs ?? RECOVERY_MS);
}

/** @throws {Error} unless `why` names the cause first, and the repair works */
export async function runFailure(cluster: ContainerCluster, failure: Failure): Promise<void> {
  const old = (await listCauses(cluster)).filter(({ minor }) => minor).map(describe);
  const startMs = performance.now();
  const undo = new AsyncDisposableStack();
  const boots = await cluster.boots(WORKER);
  try {
    await failure.cause(cluster, undo);
    const cause = await diagnose(cluster, failure, old);
    if (cause) say(`named after ${secondsSince(startMs)} s: ${describe(cause)}`);
    if (failure.repair === "outside") await undo.disposeAsync();
    if (failure.repair === "command" && cause) await followAdvice(cluster, cause, failure);
    await untilRepaired(cluster, failure);
    if (failure.repair === "node") assert.equal(await cluster.boots(WORKER), boots);
    report(true, failure.title, `repaired after ${secondsSince(startMs)} s`, failure.repair);
  } catch (error) {
    report(false, failure.title, `after ${secondsSince(startMs)} s`, messageOf(error));
    await undo.disposeAsync();
    await untilRecovered(cluster);
    throw error;
  }
  // The repair has already undone much of the cause, and only that can fail here.
  await undo.disposeAsync().catch(() => {});
  await untilRecovered(cluster);
}
