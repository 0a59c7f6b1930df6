import { join, normalize, sep } from "node:path";
import { flag } from "$lib/cli/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { type NameConflictAction, withServer } from "$lib/kube/kubeconfig.ts";
import { command, type Session } from "../session.ts";
import { localKubernetes } from "../cluster/state.ts";
import {
  changeKubeconfig,
  defaultKubeconfigPath,
  fetchKubeconfig,
  mergeIntoFile,
  renameLine,
} from "../kubernetes/kubeconfig.ts";

export const kubeconfigCommand = command({
  description: `Download the admin kubeconfig from the node.
If merge flag is defined, config will be merged with ~/.kube/config or [local-path] if specified.
Otherwise kubeconfig will be written to PWD or [local-path] if specified.
If '-' is given for [local-path], the kubeconfig is written to stdout.`,
  args: { usage: "[local-path]", min: 0, max: 1 },
  flags: {
    force: flag.boolean(
      "Force overwrite of kubeconfig if already present, force overwrite on kubeconfig merge",
      { short: "f" },
    ),
    forceContextName: flag.string("Force context name for kubeconfig merge"),
    merge: flag.boolean("Merge with existing kubeconfig", { short: "m", fallback: true }),
  },
  async run({ force, forceContextName, merge }, session: Session, [path]) {
    const fetched = await fetchKubeconfig(await session.oneNodeClient("kubeconfig"));
    const local = await localKubernetes(session);
    const kubeconfig = local === "" ? fetched : withServer(fetched, local);
    if (path === "-") return session.out.write(kubeconfig);
    const target = await targetPath(session, merge, path);
    if (!merge) {
      if (!force && await statIfPresent(target)) {
        throw new Error(
          `kubeconfig file already exists, use --force to overwrite: "${target}"`,
        );
      }
      return await changeKubeconfig(target, () => kubeconfig);
    }
    const { renames } = await mergeIntoFile(target, kubeconfig, {
      contextName: forceContextName,
      onConflict: decider(session, force),
    });
    for (const rename of renames) session.out.line(renameLine(rename));
  },
});

/**
 * Returns the file to write. For a directory, which may not exist yet, that is `kubeconfig` in it.
 */
export async function targetPath(
  { host }: Pick<Session, "host">,
  merge: boolean,
  path?: string,
): Promise<string> {
  const target = normalize(path ?? (merge ? defaultKubeconfigPath(host) : "."));
  const found = await statIfPresent(target);
  const isDirectory = found ? found.isDirectory : target.endsWith(sep);
  return isDirectory ? join(target, "kubeconfig") : target;
}

/**
 * Decides about name conflicts: overwrite with --force, ask once in a terminal, otherwise rename.
 */
function decider(
  session: Session,
  force: boolean,
): (subject: string) => Promise<NameConflictAction> {
  let decision: NameConflictAction | undefined = force ? "overwrite" : undefined;
  if (!session.host.interactive) decision ??= "rename";
  return async (subject) => {
    while (decision === undefined) {
      session.out.note(`${subject} already exists: rename or overwrite? [r/o]`);
      const answer = (await session.answer()).toLowerCase();
      if (answer === "") throw new Error(`Cannot merge ${subject}: no answer given`);
      if ("rename".startsWith(answer)) decision = "rename";
      else if ("overwrite".startsWith(answer)) decision = "overwrite";
    }
    return decision;
  };
}
