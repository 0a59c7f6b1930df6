/** The steps that `apply-config`, `patch` and `config-history restore` have in common. */
import type { Values } from "$lib/cli/mod.ts";
import type { Client } from "../client/client.ts";
import { DialError } from "../client/endpoints.ts";
import { failureOf } from "../client/errors.ts";
import {
  applyConfig,
  type ApplyMode,
  goesInTurn,
  noteResults,
  readConfig,
} from "../nodes/machine_configs.ts";
import type { NodeTexts } from "../preflight/checks.ts";
import { CONFIG_RUN_FLAGS, refuseRolloutFlags } from "../rollout/flags.ts";
import type { ConfigUpdate } from "../in_turn.ts";
import type { Session } from "../session.ts";

/** Checks a change and sends it, to one node at a time if several are selected. */
export async function configureNodes(
  session: Session,
  client: Client,
  update: ConfigUpdate,
  flags: Values<typeof CONFIG_RUN_FLAGS> & { readonly parallel: boolean },
): Promise<void> {
  if (!goesInTurn(client, flags.parallel, update.mode)) {
    refuseRolloutFlags(session, Object.keys(CONFIG_RUN_FLAGS));
    return await configureAtOnce(session, client, update);
  }
  const { configureInTurn } = await import("../in_turn.ts");
  const { localKubernetes } = await import("../cluster/state.ts");
  await configureInTurn(session, client, update, flags, await localKubernetes(session));
}

export async function configureAtOnce(
  session: Session,
  client: Client,
  { mode, textOf, send }: ConfigUpdate,
): Promise<void> {
  const readRunning = (name: string) =>
    readConfig(client.forNode(name)).catch((error) => {
      if (error instanceof DialError || client.signal.aborted) throw error;
      const { status, reason } = failureOf(name, error);
      // For other errors, sending the change reports the cause.
      if (status === "PermissionDenied") {
        session.out.note(`warning: cannot run the preflight checks for ${name}: ${reason}`);
      }
      return undefined;
    });
  const readTexts = async (name: string): Promise<NodeTexts[]> => {
    const running = client.isInsecure ? undefined : await readRunning(name);
    const after = await textOf(running).catch(() => undefined);
    return after === undefined ? [] : [{ name, before: running?.text, after }];
  };
  const texts = await Promise.all(client.nodeNames.map(readTexts));
  const { checkChange } = await import("../preflight/direct.ts");
  await checkChange(session, client, texts.flat(), mode);
  await send(client, mode);
}

/** Returns the update that gives each node the same text. */
export function replaceWith(session: Session, text: string, mode: ApplyMode): ConfigUpdate {
  return {
    mode,
    textOf: () => Promise.resolve(text),
    send: async (client, mode) =>
      noteResults(session.out, await applyConfig(session, client, text, mode)),
  };
}
