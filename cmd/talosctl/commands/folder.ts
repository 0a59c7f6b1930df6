/** The commands that work on the folder of a cluster, without calling a node. */
import { dirname, join, resolve } from "node:path";
import { CLIENT_CERT_MS } from "$lib/access/mod.ts";
import { flag, UsageError, type Values } from "$lib/cli/mod.ts";
import {
  checkEndpoint,
  decodeSecrets,
  KUBERNETES_VERSION,
  newClusterSecrets,
} from "$lib/config/mod.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { addContext, contextOf, openTalosconfig, Talosconfig } from "$lib/talosconfig/mod.ts";
import { IMAGE_PREFIX } from "$lib/version/mod.ts";
import { isStdout, refuseToOverwrite, writeOutput } from "../files.ts";
import { folderWarnings, lacksMirror, schedulingWarnings } from "../folder/checks.ts";
import { createFolder, refuseExistingPatches, secretPatchFiles } from "../folder/create.ts";
import { FILTER_FLAGS, FOLDER_FLAGS, RENDER_FLAGS } from "../folder/flags.ts";
import { type GeneratedFolder, generateFolder, SCHEDULING_PATCH } from "../folder/generate.ts";
import { readGivenSchematic, readMachineFiles } from "../folder/import/input.ts";
import { importFolder } from "../folder/import/mod.ts";
import {
  type Folder,
  type FolderNode,
  openFolder,
  type Rendered,
  selectNodes,
} from "../folder/mod.ts";
import { readPlain } from "../folder/sops.ts";
import { IncompleteError } from "../folder/without_secrets.ts";
import { commandFor } from "../output/commands.ts";
import type { Printer } from "../output/printer.ts";
import { namedMachines } from "../serve/setup.ts";
import { command, type Session } from "../session.ts";
import { mergeContexts } from "../client/contexts.ts";

export const renderCommand = command({
  description: `Render and validate a cluster folder's machine configurations offline

The rendered files contain unencrypted secrets. You don't need them for 'talosctl sync'.

Examples:
  talosctl render                          # write output/HOST.yaml for each node
  talosctl render --nodes-filter cp1 -o -  # print one node's configuration
  talosctl render -o /dev/null             # validate only
  talosctl render --without-secrets        # validate without the cluster's keys, such as in CI`,
  flags: {
    ...RENDER_FLAGS,
    ...FILTER_FLAGS,
    output: flag.string("output directory, or - for stdout", {
      short: "o",
      shownFallback: '"output" in the cluster folder',
    }),
    withoutSecrets: flag.boolean(
      "validate only, using throwaway secrets; skip encrypted patches and don't run SOPS",
    ),
  },
  async run(flags, session: Session) {
    const { host, out } = session;
    const { withoutSecrets } = flags;
    if (withoutSecrets && !["", "/dev/null"].includes(flags.output)) {
      throw new UsageError("--output cannot be used with --without-secrets, which writes no files");
    }
    const skipped = withoutSecrets ? new Map<string, string>() : undefined;
    const path = session.selection.subjectFolder();
    const folder = await openFolder(host, path, flags.allowEnv, skipped);
    let files: RenderedFile[];
    try {
      files = selectNodes(folder, flags.nodesFilter).flatMap((node) =>
        renderFile(out, folder, node)
      );
    } finally {
      // A skipped patch can also be the reason for an error.
      for (const [file, reason] of skipped ?? []) out.line(`skipped ${file}: ${reason}`);
    }
    const warnings = new Set([folder, ...files].flatMap((one) => one.warnings));
    for (const warning of folderWarnings(files, folder.nodes)) warnings.add(folder.redact(warning));
    for (const warning of schedulingWarnings(files, folder.nodes)) warnings.add(warning);
    for (const note of folder.notes) out.note(note);
    for (const warning of warnings) out.note(`warning: ${warning}`);
    const output = flags.output || join(dirname(folder.path), "output");
    if (withoutSecrets || output === "/dev/null") {
      return files.forEach(({ name }) => out.line(`${name} is valid`));
    }
    if (isStdout(output)) {
      if (files.length === 1) return out.write(files[0]!.text);
      throw new UsageError(
        "Cannot write multiple files to stdout: select one node with --nodes-filter",
      );
    }
    const isNew = !await statIfPresent(output);
    if (isNew) await writeOutput(session, join(output, ".gitignore"), "*\n");
    for (const { name, text } of files) {
      await writeOutput(session, join(output, `${name}.yaml`), text);
      out.line(`wrote ${join(output, name)}.yaml`);
    }
  },
});

type RenderedFile = Rendered & { readonly name: string; readonly node: FolderNode };

/** Only warns about a node that may be invalid just because a patch was skipped. */
function renderFile(out: Printer, folder: Folder, node: FolderNode): RenderedFile[] {
  try {
    return [{ name: node.host, node, ...folder.render(node) }];
  } catch (error) {
    if (!(error instanceof IncompleteError)) throw error;
    out.note(
      `warning: cannot fully validate ${node.host} without the skipped patches: ${error.message}`,
    );
    return [];
  }
}

const GEN_CLUSTER_FLAGS = {
  age: flag.list("encrypt the secrets with SOPS for these age recipients (public keys)"),
  controlPlanes: flag.list("control plane nodes, each as HOST[=IP[=MAC]] or IP", {
    shownFallback: "the endpoint's host",
  }),
  folder: flag.string("output directory", {
    short: "o",
    shownFallback: "the cluster name",
  }),
  import: flag.boolean("build the cluster folder from existing machine configuration files"),
  installDisk: flag.string("disk for the operating system", { fallback: "/dev/sda" }),
  kubernetesVersion: flag.string("Kubernetes version to install", { fallback: KUBERNETES_VERSION }),
  schematic: flag.repeated(
    "with --import, the schematic file for an Image Factory ID, as [ID=]FILE",
  ),
  vip: flag.string("virtual IP shared by the control plane nodes; use it in the endpoint too"),
  vipInterface: flag.string("network interface for the virtual IP", { fallback: "eth0" }),
  withSecrets: flag.string("reuse the secrets in this file from 'talosctl gen secrets'"),
  workers: flag.list("worker nodes, each as HOST[=IP[=MAC]] or IP"),
};

type GenClusterFlags = Values<typeof GEN_CLUSTER_FLAGS>;

export const genClusterCommand = command({
  description: `Generate a cluster folder to use with plan and sync

Every node's configuration is validated first. If there is an error, nothing is written.

With --import, the folder is built from an existing cluster's machine configurations, as written by
talhelper, Terraform or 'gen config', and the command lists anything that won't carry over. Use
--control-planes and --workers for nodes that share a file or whose file has no address.

Examples:
  talosctl gen cluster demo https://192.0.2.11:6443 --install-disk /dev/nvme0n1 \\
    --control-planes cp1=192.0.2.11 --workers w1=192.0.2.21,w2=192.0.2.22
  talosctl gen cluster demo https://192.0.2.10:6443 --vip 192.0.2.10 \\
    --control-planes cp1=192.0.2.11,cp2=192.0.2.12,cp3=192.0.2.13
  talosctl gen cluster --import clusterconfig/*.yaml --schematic schematic.yaml
  talosctl gen cluster --import controlplane.yaml worker.yaml \\
    --control-planes cp1=192.0.2.11 --workers w1=192.0.2.21,w2=192.0.2.22`,
  args: { usage: "<cluster-name> <cluster-endpoint> | --import <file>...", min: 1, max: Infinity },
  flags: GEN_CLUSTER_FLAGS,
  run: (flags, session: Session, args) =>
    flags.import ? importCluster(flags, session, args) : newCluster(flags, session, args),
});

async function newCluster(flags: GenClusterFlags, session: Session, args: readonly string[]) {
  const { host, out } = session;
  const [clusterName = "", clusterEndpoint = ""] = args;
  if (args.length !== 2) {
    throw new UsageError(
      `accepts 2 arg(s) without --import, received ${args.length}: <cluster-name> <cluster-endpoint>`,
    );
  }
  checkEndpoint(clusterEndpoint);
  const { withSecrets } = flags;
  const secrets = withSecrets
    ? decodeSecrets((await readPlain(host, withSecrets)).text)
    : await newClusterSecrets({ now: new Date() });
  const options = { ...flags, clusterName, clusterEndpoint, secrets, isNew: !withSecrets };
  const generated = generateFolder(options);
  const directory = flags.folder || clusterName;
  for (const warning of generated.warnings) out.note(`warning: ${warning}`);
  await writeFolder(session, directory, generated, flags.age);
  if (SCHEDULING_PATCH in generated.folder.patches) {
    out.note(
      `the cluster has no workers, so ${SCHEDULING_PATCH} allows pods on the control plane nodes`,
    );
  }
  const hosts = generated.nodes.map(({ node }) => node.host);
  const next = withSecrets ? "plan" : `sync --new ${hosts}`;
  const line = commandFor({ folder: resolve(directory) }, `talosctl ${next}`);
  out.note(`review the nodes and the install disk, then run: ${line}`);
}

async function importCluster(flags: GenClusterFlags, session: Session, paths: readonly string[]) {
  const { host, out } = session;
  const files = await readMachineFiles(host, paths);
  const schematics = await Promise.all(flags.schematic.map((one) => readGivenSchematic(host, one)));
  const imported = importFolder({ ...flags, files, schematics });
  const directory = flags.folder || imported.name;
  await refuseExistingPatches(directory);
  await writeFolder(session, directory, imported, flags.age);
  for (const warning of imported.clusterWarnings) out.note(`warning: ${warning}`);
  if (imported.warnings.length === 0) {
    return out.note("all settings were imported");
  }
  out.note(
    "all settings were imported, with these exceptions:",
  );
  for (const warning of imported.warnings) out.note(`  - ${warning}`);
}

async function writeFolder(
  { host, out }: Session,
  directory: string,
  { folder, nodes }: GeneratedFolder,
  age: readonly string[],
): Promise<void> {
  // This refuses the MAC addresses that `serve` would refuse later.
  namedMachines([], nodes.map(({ node }) => node));
  const paths = await createFolder(host, directory, { ...folder, age: age.join() });
  for (const path of paths) out.line(`created ${path}`);
  if (nodes.some(({ config }) => lacksMirror(config))) {
    const serve = commandFor({ folder: resolve(directory) }, "talosctl serve RELEASE_DIR");
    out.note(
      `no registry mirror is configured for the ${IMAGE_PREFIX} images yet; ` +
        `run "${serve}" to add one`,
    );
  }
  if (age.length === 0) {
    const names = ["secrets.yaml", ...Object.keys(secretPatchFiles(folder))];
    const them = names.length > 1 ? "them" : "it";
    out.note(`git will not track ${names.join(", ")}: back ${them} up, or use SOPS encryption`);
  }
}

export const genTalosconfigCommand = command({
  flags: {
    ...FOLDER_FLAGS,
    force: flag.boolean("overwrite an existing file or context", { short: "f" }),
    output: flag.string("write to this file instead of your talosconfig, or - for stdout", {
      short: "o",
    }),
  },
  async run({ force, output }, session: Session) {
    const { host, out } = session;
    const folder = await openFolder(host, session.selection.subjectFolder());
    const { ca, cert: crt, key } = await folder.credentials(CLIENT_CERT_MS);
    const planes = folder.nodes.filter(({ role }) => role !== "worker");
    const context = contextOf({ ca, crt, key }, {
      endpoints: planes.map(folder.endpoint),
      nodes: [planes[0]!.address],
    });
    const config = addContext(Talosconfig.empty(), folder.clusterName, context);
    if (isStdout(output)) return out.write(config.toString());
    if (output) {
      if (!force) await refuseToOverwrite([output]);
      await writeOutput(session, output, config.toString());
      return out.line(`created ${output}`);
    }
    const path = await session.talosconfigPath();
    const former = await openTalosconfig(Deno, path);
    const overwrite = force || former.find(folder.clusterName)?.ca === context.ca;
    const name = await mergeContexts(path, config, {
      overwrite,
      say: (line) => out.note(line),
    });
    out.line(`switched to context "${name}" in ${path}`);
  },
});
