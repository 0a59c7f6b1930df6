import { join } from "node:path";
import { exactly, flag, UsageError } from "$lib/cli/mod.ts";
import {
  applyPatch,
  checkEndpoint,
  contractOf,
  createAdminIdentity,
  decodeSecrets,
  encodeConfig,
  encodeSecrets,
  existingClusterSecrets,
  generateConfig,
  type GenerateInput,
  IMAGES,
  multierror,
  newClusterSecrets,
  parseConfig,
  parseRegistryMirror,
  type PatchOperation,
  type SecretsBundle,
  withNetworkPolicies,
} from "$lib/config/mod.ts";
import { validateNewConfig } from "$lib/config/validate/on_client.ts";
import { statIfPresent } from "$lib/files/mod.ts";
import { addContext, contextOf, Talosconfig } from "$lib/talosconfig/mod.ts";
import { isStdout, readText, refuseToOverwrite, writeOutput } from "../files.ts";
import { readPatches } from "../patches.ts";
import { command, type Session } from "../session.ts";
import { supportedVersion } from "../kubernetes/images.ts";

/**
 * The values of `--output-types`. `join` is the name of Talos 0.9 for `worker`, and scripts expect
 * the one file or the other.
 */
const OUTPUT_TYPES = ["init", "controlplane", "join", "worker", "talosconfig"];

export const genConfigCommand = command({
  summary: "Generate machine configurations and a talosconfig for a new cluster",
  description: `Generate machine configurations and a talosconfig for a new cluster

<cluster-endpoint> is the HTTPS URL at which nodes and kubectl reach Kubernetes. With one control
plane node, use its address and port 6443. With several, use a load balancer, a virtual IP or a DNS
name that covers all of them.

Examples:
  talosctl gen config demo https://192.0.2.11:6443 --install-disk /dev/nvme0n1`,
  args: exactly("<cluster-name> <cluster-endpoint>"),
  flags: {
    additionalSans: flag.list(
      "extra hostnames and IP addresses to include in the API certificates",
    ),
    configPatch: flag.repeated(
      "patch every machine configuration (JSON, YAML or @FILE); can be repeated",
    ),
    configPatchControlPlane: flag.repeated("like --config-patch, but only for control plane nodes"),
    // The former name in Talos, where workers have the type join.
    configPatchJoin: flag.repeated("alias for --config-patch-worker", { hidden: true }),
    configPatchWorker: flag.repeated("like --config-patch, but only for worker nodes"),
    dnsDomain: flag.string("DNS domain for Kubernetes Services", { fallback: "cluster.local" }),
    force: flag.boolean("overwrite existing files", { short: "f" }),
    installDisk: flag.string("disk for the operating system", {
      fallback: "/dev/sda",
      // Scripts for Talos clear the disk when a patch adds a diskSelector.
      allowsEmpty: true,
    }),
    installImage: flag.string("installer image to put in the machine configurations", {
      fallback: IMAGES.installer,
    }),
    kubernetesVersion: flag.string("Kubernetes version to install"),
    output: flag.string(
      "output directory; with a single output type, a file or - for stdout",
      { short: "o" },
    ),
    outputDir: flag.string("output directory (same as --output with a directory)"),
    outputTypes: flag.list("which files to generate", {
      short: "t",
      fallback: OUTPUT_TYPES,
      choices: OUTPUT_TYPES,
    }),
    persist: flag.boolean(
      "have nodes keep their configuration instead of downloading it on each boot",
      { short: "p", fallback: true },
    ),
    registryMirror: flag.list(
      "pull a registry's images from a mirror, given as REGISTRY=URL",
    ),
    talosVersion: flag.string(
      "generate configurations that are compatible with this Talos version, such as v0.8",
    ),
    version: flag.string("configuration schema version", {
      fallback: "v1alpha1",
      choices: ["v1alpha1"],
    }),
    withDocs: flag.boolean("add comments that describe each field", { fallback: true }),
    withExamples: flag.boolean("add commented-out examples for unset fields", { fallback: true }),
    withSecrets: flag.string("reuse the secrets in this file from 'talosctl gen secrets'"),
  },
  async run(flags, session: Session, [clusterName = "", endpoint = ""]) {
    checkEndpoint(endpoint);
    const mirrors = registryMirrors(flags.registryMirror);
    const kubernetes = flags.kubernetesVersion === ""
      ? {}
      : { kubernetesVersion: supportedVersion(flags.kubernetesVersion) };
    const paths = await outputPaths(flags);
    const toStdout = [...paths.values()].some(isStdout);
    if (!flags.force && !toStdout) await refuseToOverwrite([...paths.values()]);
    const now = new Date();
    const version = flags.talosVersion === "" ? {} : { talosVersion: flags.talosVersion };
    let secrets;
    if (flags.withSecrets === "") {
      session.out[toStdout ? "note" : "line"]("generating PKI and tokens");
      secrets = await newClusterSecrets({ now, ...version });
    } else {
      secrets = decodeSecrets(await readText(flags.withSecrets));
    }
    const input = {
      clusterName,
      endpoint,
      secrets,
      additionalSans: flags.additionalSans,
      dnsDomain: flags.dnsDomain,
      installDisk: flags.installDisk,
      installImage: flags.installImage,
      persist: flags.persist,
      ...version,
      ...kubernetes,
      ...mirrors,
    };
    const { configPatch, configPatchControlPlane, configPatchJoin, configPatchWorker } = flags;
    const [all, controlPlane, joinPatch, worker] = await Promise.all(
      [configPatch, configPatchControlPlane, configPatchJoin, configPatchWorker]
        .map((patches) => readPatches(patches)),
    );
    const controlPlanePatch = [...all!, ...controlPlane!];
    const workerPatch = [...all!, ...joinPatch!, ...worker!];
    const admin = await createAdminIdentity({ ca: secrets.ca, now });
    const context = contextOf({ ca: secrets.ca.crt, ...admin }, { endpoints: ["127.0.0.1"] });
    const warnings = new Set<string>();
    const style = { comments: flags.withDocs, examples: flags.withExamples };
    const enforcesPolicies = secrets.networkPolicies &&
      contractOf(flags.talosVersion).networkPolicies;
    // Nothing is written unless all files are valid.
    const texts = [...paths].map(([type, path]) => {
      if (type === "talosconfig") {
        return { path, text: addContext(Talosconfig.empty(), clusterName, context).toString() };
      }
      const kind = type === "init" || type === "controlplane" ? type : "join";
      const config = encodeConfig(generateConfig(kind, input), style);
      const patch = kind === "join" ? workerPatch : controlPlanePatch;
      const text = patchAndValidate(config, patch, warnings);
      return { path, text: enforcesPolicies ? withNetworkPolicies(text) : text };
    });
    for (const { path, text } of texts) {
      await writeOutput(session, path, text);
      if (!toStdout) session.out.line(`created ${path}`);
    }
    for (const warning of warnings) session.out.note(`warning: ${warning}`);
  },
  complete: () => Promise.resolve([]),
});

/** Returns where each output type goes. */
async function outputPaths(
  flags: { output: string; outputDir: string; outputTypes: readonly string[] },
): Promise<Map<string, string>> {
  const { output, outputDir } = flags;
  if (output && outputDir) {
    throw new UsageError("--output and --output-dir cannot be used together");
  }
  const types = flags.outputTypes.length > 0 ? flags.outputTypes : OUTPUT_TYPES;
  const path = output || outputDir || ".";
  const found = await statIfPresent(path);
  if (output && types.length === 1 && !found?.isDirectory && !output.endsWith("/")) {
    return new Map([[types[0]!, output]]);
  }
  if (isStdout(output)) {
    throw new UsageError("Cannot write multiple files to stdout: select one with --output-types");
  }
  if (found && !found.isDirectory) {
    throw new Error(`Cannot write to "${path}": it is not a directory`);
  }
  return new Map(
    types.map((type) => [type, join(path, type === "talosconfig" ? type : `${type}.yaml`)]),
  );
}

/**
 * Returns the mirrors in the values of `--registry-mirror`. A registry can have several, which
 * nodes try in order.
 *
 * @throws {TypeError} if one is invalid
 */
export function registryMirrors(
  specs: readonly string[],
): Pick<GenerateInput, "registryMirrors"> {
  if (specs.length === 0) return {};
  const byHost = Map.groupBy(specs.map(parseRegistryMirror), ({ host }) => host);
  const mirrors = [...byHost].map((
    [host, all],
  ) => [host, { endpoints: all.map(({ url }) => url) }]);
  return { registryMirrors: Object.fromEntries(mirrors) };
}

/**
 * Returns the patched configuration, and adds the warnings about it to `warnings`.
 *
 * @throws {Error} naming the invalid values, which come from the patch or other flags
 */
function patchAndValidate(
  config: string,
  patch: readonly PatchOperation[],
  warnings: Set<string>,
): string {
  const text = patch.length === 0 ? config : applyPatch(config, patch);
  const { errors, warnings: found } = validateNewConfig(parseConfig(text), { mode: "metal" });
  for (const { message } of found) warnings.add(message);
  if (errors.length === 0) return text;
  throw new Error(`Cannot generate a configuration: ${multierror(errors)}`);
}

export const genSecretsCommand = command({
  summary: "Generate cluster secrets to use with --with-secrets",
  flags: {
    outputFile: flag.string("file to write, or - for stdout", {
      short: "o",
      fallback: "secrets.yaml",
    }),
    talosVersion: flag.string(
      "generate secrets that are compatible with this Talos version, such as v0.8",
    ),
    fromControlplaneConfig: flag.string(
      "extract the secrets from this control plane node's configuration file",
    ),
    force: flag.boolean("overwrite an existing file", { short: "f" }),
  },
  async run({ outputFile, talosVersion, fromControlplaneConfig, force }, session: Session) {
    if (!force && !isStdout(outputFile)) await refuseToOverwrite([outputFile]);
    const secrets = fromControlplaneConfig === ""
      ? await newClusterSecrets({
        now: new Date(),
        ...(talosVersion === "" ? {} : { talosVersion }),
      })
      : secretsIn(await readText(fromControlplaneConfig), fromControlplaneConfig);
    await writeOutput(session, outputFile, encodeSecrets(secrets));
    if (!isStdout(outputFile)) session.out.line(`created ${outputFile}`);
  },
});

function secretsIn(text: string, path: string): SecretsBundle {
  const { config } = parseConfig(text);
  if (!config) throw new Error(`Cannot read "${path}": it is not a machine configuration`);
  return existingClusterSecrets(config);
}
