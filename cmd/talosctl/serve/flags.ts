/** The flags of `talosctl serve`. */
import { flag } from "$lib/cli/mod.ts";
import { FOLDER_FLAGS } from "../folder/flags.ts";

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
