import { exactly } from "$lib/cli/mod.ts";
import { tableCommand } from "../session.ts";
import { SERVE_FLAGS } from "../serve/flags.ts";

export const serveCommand = tableCommand({
  description: `Network-boot new machines and serve a release's container images

Verifies the release's signature, then runs until you press Ctrl-C. It works alongside your existing
DHCP server, which needs no changes.

Only machines whose MAC address is in topf.yaml (data.macAddr) or --mac are booted; others are just
listed. Configurations are never served: a booted machine waits for 'talosctl sync --new HOST'.

Examples:
  sudo talosctl serve ../release                        # run in the cluster folder
  sudo talosctl serve release --mac 52:54:00:12:34:56
  talosctl serve release --boot=false                   # run only the image registry`,
  args: exactly("<release-dir>"),
  flags: SERVE_FLAGS,
  async run(flags, session, [directory = ""]) {
    await (await import("../serve/serve.ts")).serve(session, directory, flags);
  },
});
