/** Keeps the user's talosconfig working when the machine API's CA is replaced. */
import { Buffer } from "node:buffer";
import { createAdminIdentity, type SecretsBundle } from "$lib/config/mod.ts";
import { splitCertificates } from "$lib/pki/mod.ts";
import {
  addContext,
  changeTalosconfig,
  contextOf,
  type Talosconfig,
  useContext,
} from "$lib/talosconfig/mod.ts";
import { shellWord } from "$lib/text/mod.ts";
import { keepPrevious, readText, SECRET, writeWhole } from "../files.ts";
import type { Session } from "../session.ts";

/** Saves the credentials from before a rotation, which a machine that misses it still needs. */
export async function copyTalosconfig(session: Session): Promise<void> {
  const path = await session.talosconfigPath();
  const copy = `${path}.before-rotation`;
  const text = await readText(path);
  // A rotation that is resumed may have saved it already.
  if (text === await Deno.readTextFile(copy).catch(() => "")) return;
  await keepPrevious(copy);
  await writeWhole(copy, text, SECRET);
  session.out.text(`saved the current credentials to ${copy}`);
}

/** Gives a context new credentials, and makes it trust both the new CA and those in `former`. */
export async function saveContext(
  session: Session,
  name: string,
  { ca }: SecretsBundle,
  former: readonly string[],
): Promise<void> {
  const { out } = session;
  const path = await session.talosconfigPath();
  const admin = await createAdminIdentity({ ca, now: new Date() });
  const trusted = [ca.crt, ...former].join("\n");
  await changeTalosconfig(Deno, path, (config) => {
    const context = contextOf({ ca: trusted, ...admin }, config.select(name));
    const next = addContext(config, name, context);
    return config.find(config.current) ? useContext(next, config.current) : next;
  });
  out.text(`updated context "${name}" in ${path}`);
}

/** Returns the contexts that trust a CA in `former` but not its replacement. Both are PEM. */
export function contextsOfCa(
  config: Talosconfig,
  former: string | undefined,
  next: string,
): string[] {
  const replaced = splitCertificates(former ?? "").filter((crt) => crt.trim() !== next.trim());
  return config.names.filter((name) => {
    const ca = Buffer.from(config.find(name)?.ca ?? "", "base64").toString();
    return replaced.some((crt) => ca.includes(crt.trim())) && !ca.includes(next.trim());
  });
}

export function staleContextsAdvice(
  contexts: readonly string[],
  path: string,
  node: string,
): string {
  const config = `talosctl --talosconfig ${shellWord(path)} config`;
  return [
    `the nodes no longer accept the credentials in these contexts: ${contexts.join(", ")}`,
    ...contexts.map((name) => ` - remove ${name}: "${config} remove ${shellWord(name)}"`),
    ` - create new credentials: "talosctl -n ${node} config new new-talosconfig"`,
    ` - add them: "${config} merge new-talosconfig"`,
  ].join("\n");
}
