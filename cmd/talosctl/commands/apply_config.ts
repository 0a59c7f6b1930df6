import { flag, UsageError } from "$lib/cli/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import { chosenMode, MODE_FLAGS, PARALLEL } from "../nodes/machine_configs.ts";
import { RpcError, type StatusName } from "../client/errors.ts";
import { readText } from "../files.ts";
import { CONFIG_RUN_FLAGS } from "../rollout/flags.ts";
import { command, type Session } from "../session.ts";
import { configureNodes, replaceWith } from "./_configure.ts";

export const applyConfigCommand = command({
  description: `Send a machine configuration file to nodes

A node reboots only if the change requires it. It then checks that everything that worked before
still works. If not, it rolls back to the previous configuration and this command fails.

Examples:
  talosctl apply-config --insecure --nodes 10.0.0.5 --file controlplane.yaml   # set up a new node
  talosctl apply-config --file controlplane.yaml --dry-run                     # preview changes`,
  args: { usage: "[machineconfig|config]", min: 0, max: 1 },
  flags: {
    file: flag.string("machine configuration file to apply", { short: "f" }),
    configPatch: flag.repeated(
      "patch the file before sending it (JSON, YAML or @FILE); can be repeated",
      {
        short: "p",
      },
    ),
    insecure: flag.boolean(
      "connect to a node in maintenance mode (encrypted, but not authenticated)",
      {
        short: "i",
      },
    ),
    certFingerprint: flag.list(
      "only trust a node whose certificate has one of these fingerprints",
    ),
    ...MODE_FLAGS,
    ...CONFIG_RUN_FLAGS,
    parallel: PARALLEL,
    confirm: flag.boolean("keep a change that was applied with --try"),
    interactive: flag.boolean("build the configuration in a terminal form (requires --insecure)"),
    noReboot: flag.boolean("deprecated alias for --on-reboot", { hidden: true }),
  },
  async run(flags, session: Session, [kind = "config"]) {
    if (kind !== "machineconfig" && kind !== "config") {
      throw new UsageError(`unexpected argument "${kind}": set the file with --file`);
    }
    const mode = chosenMode({ ...flags, onReboot: flags.onReboot || flags.noReboot });
    if (flags.insecure && (flags.dryRun || mode.try || flags.confirm)) {
      throw new UsageError("--dry-run, --try and --confirm cannot be used with --insecure");
    }
    const action = flags.confirm ? "--confirm" : flags.interactive && "--interactive";
    const other = flags.dryRun
      ? "--dry-run"
      : flags.file !== ""
      ? "--file"
      : flags.configPatch.length > 0 && "--config-patch";
    if (action && other) throw new UsageError(`${action} and ${other} cannot be used together`);
    if (flags.confirm) {
      const client = await configuredClient(session, flags.certFingerprint);
      const answers = await client.unary(ConfigurationService.method.confirm, {});
      return session.out.result(answers, "the configuration change was confirmed");
    }
    if (flags.interactive && !flags.insecure) {
      throw new UsageError(
        "--interactive needs a node in maintenance mode: add --insecure, or use --file",
      );
    }
    if (flags.interactive) return await applyInteractively(session, flags.certFingerprint);
    if (flags.file === "") {
      throw new UsageError("no configuration to apply: pass one with --file");
    }
    const { patchedConfig } = await import("../patches.ts");
    const file = await readText(flags.file);
    const text = await patchedConfig(file, flags.configPatch);
    const client = flags.insecure
      ? await session.maintenanceClient(flags.certFingerprint)
      : await configuredClient(session, flags.certFingerprint);
    await configureNodes(session, client, replaceWith(session, text, mode), flags);
  },
  complete: (_session, args) =>
    Promise.resolve(args.length > 0 ? [] : [{ value: "machineconfig" }]),
});

function configuredClient(session: Session, fingerprints: readonly string[]) {
  return fingerprints.length > 0 ? session.pinnedClient(fingerprints) : session.changingClient();
}

/**
 * Asks for the configuration in a form, applies it and merges the new talosconfig into the user's.
 */
async function applyInteractively(
  session: Session,
  fingerprints: readonly string[],
): Promise<void> {
  const { ask, generate, installerForm, nodeFacts } = await import(
    "../nodes/interactive_config.ts"
  );
  const client = await session.maintenanceClient(fingerprints);
  const [node = ""] = session.folderFlag ? await session.namedNodes() : session.target.nodes;
  const facts = await nodeFacts(client, node);
  // Leaves full-screen mode before the messages below are printed.
  const messages = await (async () => {
    await using screen = session.host.screen();
    return await ask(screen, installerForm(facts), async (values) => {
      const generated = await generate(client, values, facts);
      // Saved first, because the new cluster cannot be used without these credentials.
      const saved = await addToTalosconfig(session, generated.talosconfig, node);
      try {
        await client.unary(MachineService.method.applyConfiguration, { data: generated.config });
      } catch (error) {
        // After other errors, the node may have the configuration.
        if (error instanceof RpcError && REFUSALS.includes(error.status)) await saved.undo();
        throw error;
      }
      return saved.messages;
    }, session.signal);
  })();
  if (!messages) return session.out.note("nothing was applied");
  for (const message of messages) session.out.line(message);
}

/** The statuses of a node that did not apply a configuration. */
const REFUSALS: readonly StatusName[] = ["FailedPrecondition", "InvalidArgument"];

/**
 * Merges a talosconfig into the user's. Returns messages for the user, and a function that removes
 * it again.
 */
async function addToTalosconfig(session: Session, text: string, node: string) {
  const {
    changeTalosconfig,
    openTalosconfig,
    setEndpoints,
    setNodes,
    Talosconfig,
    useContext,
    withoutContext,
  } = await import("$lib/talosconfig/mod.ts");
  const { mergeContexts } = await import("../client/contexts.ts");
  const path = await session.talosconfigPath();
  const added = setNodes(setEndpoints(Talosconfig.parse(text), [node]), [node]);
  const before = (await openTalosconfig(Deno, path)).current;
  const messages: string[] = [];
  const current = await mergeContexts(path, added, {
    say: (line) => void messages.push(line),
  });
  messages.push(`the configuration was applied; added context "${current}" to "${path}"`);
  const undo = async () => {
    await changeTalosconfig(Deno, path, (config) => {
      const left = withoutContext(config, current);
      return left.find(before) ? useContext(left, before) : left;
    });
  };
  return { messages, undo };
}
