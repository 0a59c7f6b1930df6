import { exactly, flag } from "$lib/cli/mod.ts";
import { FOLDER_FLAGS } from "../folder/flags.ts";
import { tableCommand } from "../session.ts";

export const SERVE_FLAGS = {
  ...FOLDER_FLAGS,
  address: flag.string("the IPv4 address of this computer in the network of the machines"),
  any: flag.boolean("boot every machine that asks"),
  boot: flag.boolean("answer network boots, which needs root", { fallback: true }),
  bootPort: flag.int("the TCP port from which machines load the kernel", { fallback: 5081 }),
  key: flag.string("the publisher's public key", { shownFallback: "that of this talosctl" }),
  mac: flag.list("also boot the machines with these hardware addresses"),
  port: flag.int("the TCP port of the registry, which uses TLS", { fallback: 5080 }),
  writePatch: flag.boolean("add the registry to the folder as a mirror", { fallback: true }),
};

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
