import { join } from "node:path";
import { exactly, flag } from "$lib/cli/mod.ts";
import { tlsKey } from "$lib/pki/mod.ts";
import { credentials } from "$lib/talosconfig/mod.ts";
import { chosenContext } from "../client/target.ts";
import { refuseToOverwrite, SECRET, writeWhole } from "../files.ts";
import { command, type Session } from "../session.ts";

export const configExportCommand = command({
  summary: "Save the current context's credentials as PEM files",
  description: `Save the current context's credentials as PEM files

Writes ca.crt, client.crt and client.key to the directory, in a format that curl and other API
clients accept.`,
  args: exactly("<directory>"),
  flags: { force: flag.boolean("overwrite existing files") },
  async run({ force }, session: Session, [directory = ""]) {
    const config = await session.talosconfig();
    const contextFlag = session.selection.targetFlags.context;
    const context = chosenContext(config, contextFlag, await session.talosconfigPath());
    const { ca, crt, key } = credentials(contextFlag || config.current, context);
    const files = new Map([
      [join(directory, "ca.crt"), ca],
      [join(directory, "client.crt"), crt],
      [join(directory, "client.key"), tlsKey(key)],
    ]);
    if (!force) await refuseToOverwrite([...files.keys()]);
    for (const [path, pem] of files) {
      await writeWhole(path, pem, SECRET);
      session.out.line(`created ${path}`);
    }
  },
});
