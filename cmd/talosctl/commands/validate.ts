import { flag, UsageError } from "$lib/cli/mod.ts";
import { configOfResource, formatFinding, multierror, parseConfig } from "$lib/config/mod.ts";
import { validateOnClient } from "$lib/config/validate/on_client.ts";
import { readText } from "../files.ts";
import { command, type Session } from "../session.ts";

const MODES = ["metal", "cloud", "container"] as const;

export const validateCommand = command({
  flags: {
    config: flag.string("machine configuration file to check", { short: "c" }),
    mode: flag.string(
      `where the node will run: ${MODES.join(", ")}`,
      {
        short: "m",
        required: true,
        choices: MODES,
      },
    ),
    strict: flag.boolean("fail on warnings too"),
  },
  async run({ config, mode, strict }, session: Session) {
    if (config === "") {
      throw new UsageError("no configuration to validate: pass one with --config");
    }
    const known = MODES.find((name) => name === mode) ?? "metal";
    const parsed = parseConfig(configOfResource(await readText(config)));
    const { errors, warnings } = validateOnClient(parsed, { mode: known, strict });
    for (const warning of warnings) session.out.note(`warning: ${formatFinding(warning, config)}`);
    if (errors.length > 0) {
      const located = errors.map((error) => ({ ...error, message: formatFinding(error, config) }));
      throw new Error(multierror(located));
    }
    session.out.line(`${config} is valid for ${known} mode`);
  },
});
