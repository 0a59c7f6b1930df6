/** Lists, compares and restores the last configurations of a node. */
import { type Command, exactly, UsageError } from "$lib/cli/mod.ts";
import { configDiff, type MachineConfig, parseConfig } from "$lib/config/mod.ts";
import { ConfigurationService } from "$proto/configuration/configuration_pb.ts";
import type { Client } from "../client/client.ts";
import { reasonOf } from "../client/errors.ts";
import { readChanges } from "../nodes/config_verdict.ts";
import { chosenMode, MODE_FLAGS, readConfig } from "../nodes/machine_configs.ts";
import { command, type Session, tableCommand } from "../session.ts";
import { configureAtOnce, replaceWith } from "./_configure.ts";

const listCommand = tableCommand({
  summary: "List the last ten configurations and the outcome of each",
  async run(_flags, session: Session) {
    const client = await session.client();
    const rows = [];
    for (const node of client.nodes.length > 0 ? client.nodes : [undefined]) {
      const one = node === undefined ? client.withoutNodes() : client.only(node);
      const changes = await readChanges(one).catch((error) => {
        if (node === undefined) throw error;
        client.failures.push({ node, reason: reasonOf(error) });
        return [];
      });
      rows.push(...changes.map(({ number, time = "-", mode, state, fields, detail }) => {
        const cells = [
          `${number}`,
          time.replace(/\.\d+/, ""),
          mode,
          state,
          fields.join(","),
          session.out.withCluster(detail),
        ];
        return node === undefined ? cells : [node, ...cells];
      }));
    }
    const header = ["NUMBER", "TIME", "MODE", "STATE", "CHANGED", "DETAIL"];
    session.out.table([client.nodes.length > 0 ? ["NODE", ...header] : header, ...rows]);
  },
});

const diffCommand = command({
  summary: "Show the differences between two configurations",
  description: `Show the differences between two configurations

With one number, compares that configuration with the running one. Secrets are redacted.`,
  args: { usage: "<number> [<number>]", min: 1, max: 2 },
  async run(_flags, session: Session, [from = "", to]) {
    const client = await session.oneNodeClient("config-history diff");
    const before = await textOf(client, from);
    const after = to === undefined ? (await readConfig(client)).text : await textOf(client, to);
    session.out.line(configDiff(configOf(before), configOf(after)).trimEnd() || "no changes");
  },
});

const restoreCommand = command({
  summary: "Reapply a previous configuration",
  description: `Reapply a previous configuration

Like any other change, it is checked first and rolled back if it breaks something.`,
  args: exactly("<number>"),
  flags: MODE_FLAGS,
  async run(flags, session: Session, [number = ""]) {
    const mode = chosenMode(flags);
    const client = await session.oneNodeClient("config-history restore", session.undoingClient());
    const text = await textOf(client, number);
    await configureAtOnce(session, client, replaceWith(session, text, mode));
  },
});

/** `talosctl config-history`. Without a subcommand it lists. */
export const configHistoryCommand: Command<Session> = {
  ...listCommand,
  children: [
    { names: ["diff"], load: () => Promise.resolve(diffCommand) },
    { names: ["list", "ls"], load: () => Promise.resolve(listCommand) },
    { names: ["restore"], load: () => Promise.resolve(restoreCommand) },
  ],
};

async function textOf(client: Client, number: string): Promise<string> {
  if (!/^\d{1,9}$/.test(number)) {
    throw new UsageError(
      `"${number}" is not a configuration number; see 'talosctl config-history list'`,
    );
  }
  const [answer] = await client.unary(ConfigurationService.method.read, { change: Number(number) });
  return new TextDecoder().decode(answer?.message.data);
}

function configOf(text: string): MachineConfig {
  const { config } = parseConfig(text);
  if (!config) throw new Error("Cannot read the configuration: it contains invalid values");
  return config;
}
