import { flag, UsageError } from "$lib/cli/mod.ts";
import {
  configOfResource,
  formatFinding,
  multierror,
  parseConfig,
  validateConfig,
} from "$lib/config/mod.ts";
import { IMAGE_MODULES } from "$lib/kmod/image_modules.ts";
import { readText } from "../files.ts";
import { command, type Session } from "../session.ts";

const MODES = ["metal", "cloud", "container"] as const;

export const validateCommand = command({
  flags: {
    config: flag.string("the path of the config file", { short: "c" }),
    mode: flag.string(
      `the mode to validate the config for (valid values are ${MODES.join(", ")})`,
      {
        short: "m",
        required: true,
        choices: MODES,
      },
    ),
    strict: flag.boolean("treat validation warnings as errors"),
  },
  async run({ config, mode, strict }, session: Session) {
    if (config === "") {
      throw new UsageError("no filename supplied for configuration: set --config flag");
    }
    const known = MODES.find((name) => name === mode) ?? "metal";
    const parsed = parseConfig(configOfResource(await readText(config)));
    // A container has the modules of its host.
    const modules = known === "container" ? {} : { modules: IMAGE_MODULES };
    const { errors, warnings } = validateConfig(parsed, { mode: known, strict, ...modules });
    for (const warning of warnings) session.out.note(`warning: ${formatFinding(warning, config)}`);
    if (errors.length > 0) {
      const located = errors.map((error) => ({ ...error, message: formatFinding(error, config) }));
      throw new Error(multierror(located));
    }
    session.out.line(`${config} is valid for ${known} mode`);
  },
});
