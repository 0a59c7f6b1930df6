import { Buffer } from "node:buffer";
import { rolesOfOrganizations } from "$lib/access/mod.ts";
import { flag } from "$lib/cli/mod.ts";
import { inspectCertificate } from "$lib/pki/mod.ts";
import { encoding } from "../output/printer.ts";
import { command, type Session } from "../session.ts";
import { chosenContext } from "../client/target.ts";

const DAY_MS = 24 * 3_600_000;

export const configInfoCommand = command({
  summary: "Show the current context, its roles and its certificate's expiry date",
  flags: {
    output: flag.string("output format: text, json or yaml", {
      short: "o",
      fallback: "text",
      choices: ["text", "json", "yaml"],
    }),
  },
  async run({ output }, session: Session) {
    const config = await session.talosconfig();
    const path = await session.talosconfigPath();
    const contextFlag = session.selection.targetFlags.context;
    const { nodes, endpoints, crt } = chosenContext(config, contextFlag, path);
    const context = contextFlag || config.current;
    // The keys and the labels are those of Talos 1.12.
    const info = { context, nodes, endpoints, ...certificateFacts(crt) };
    const encode = await encoding(output);
    if (encode) return session.out.write(encode(info));
    session.out.table([
      ["Current context:", context],
      ["Nodes:", nodes.join(", ") || "not set"],
      ["Endpoints:", endpoints.join(", ") || "not set"],
      ...crt ? [["Roles:", info.roles.join(", ")]] : [],
      ...crt ? [["Certificate expires:", `${info.certTTL} (${info.certNotAfter})`]] : [],
    ], 1);
  },
});

function certificateFacts(base64: string | undefined) {
  if (!base64) return { roles: [], certTTL: "", certNotAfter: "" };
  const { subject, notAfter } = inspectCertificate(Buffer.from(base64, "base64").toString());
  const days = (notAfter.getTime() - Date.now()) / DAY_MS;
  return {
    roles: rolesOfOrganizations(subject.organization ?? []),
    certTTL: `${Math.floor(Math.abs(days))} days ${days < 0 ? "ago" : "from now"}`,
    certNotAfter: notAfter.toISOString().slice(0, 10),
  };
}
