import { exactly } from "$lib/cli/mod.ts";
import { tableCommand } from "../session.ts";
import { SERVE_FLAGS } from "../serve/flags.ts";

export const serveCommand = tableCommand({
  description: `Boot blank machines over the network, and serve the images of a release

It checks the signature of the release, and runs until Ctrl-C. The DHCP server of the network stays
as it is. Only the machines in data.macAddr of topf.yaml and in --mac boot; others are listed. They
then wait for "talosctl sync --new": a configuration is never served.

Examples:
  sudo talosctl serve ../release                        # in the folder of a cluster
  sudo talosctl serve release --mac 52:54:00:12:34:56
  talosctl serve release --boot=false                   # only the registry`,
  args: exactly("<release-dir>"),
  flags: SERVE_FLAGS,
  async run(flags, session, [directory = ""]) {
    await (await import("../serve/serve.ts")).serve(session, directory, flags);
  },
});
