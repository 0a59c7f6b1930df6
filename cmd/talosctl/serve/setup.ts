/**
 * What `serve` takes from its flags and the folder of a cluster, and what it adds to the folder.
 */
import { dirname, join } from "node:path";
import { stringify } from "yaml";
import { UsageError } from "$lib/cli/mod.ts";
import { isInNetwork, parseCidr } from "$lib/codec/mod.ts";
import { base64 } from "$lib/text/mod.ts";
import { writeWhole } from "../files.ts";
import type { ClusterFile, FolderNode } from "../folder/mod.ts";
import type { Named } from "./machines.ts";

/**
 * Returns the machines that `--mac` and the folder name. It accepts hardware addresses in the
 * notations of firmware, switches and labels.
 */
export function namedMachines(macs: readonly string[], nodes: readonly FolderNode[] = []): Named {
  const named = new Map<string, FolderNode | undefined>();
  for (const node of [undefined, ...nodes]) {
    for (const value of node ? [node.data.macAddr || []].flat() : macs.filter(Boolean)) {
      const mac = `${value}`.toLowerCase().replace(/[:.-]/g, "").replace(/..(?=.)/g, "$&:");
      const fault = !/^(:?[0-9a-f]{2}){6}$/.test(mac)
        ? "expected a MAC address such as 52:54:00:12:34:56"
        : named.get(mac) && `already used by ${named.get(mac)!.host}`;
      const field = node ? `data.macAddr for ${node.host}` : "--mac";
      if (fault) {
        throw new UsageError(`invalid value ${JSON.stringify(value)} in ${field}: ${fault}`);
      }
      named.set(mac, node);
    }
  }
  return named;
}

/**
 * Returns the address of this computer to serve on: the given one, or else the one in the network
 * of the nodes, or else the only one.
 */
export function ownAddress(
  given: string,
  nodes: readonly FolderNode[] = [],
  links = Deno.networkInterfaces(),
): string {
  const all = links.filter(({ family }) => family === "IPv4");
  if (all.some(({ address }) => address === given)) return given;
  const outer = all.filter(({ address }) => !address.startsWith("127."));
  const near = outer.filter(({ cidr }) =>
    nodes.some(({ ip }) => ip && isInNetwork(ip, parseCidr(cidr)))
  );
  const [first, second] = near.length > 0 ? near : outer;
  if (!given && first && !second) return first.address;
  const fault = given
    ? `${given} is not one of this computer's IPv4 addresses`
    : "Cannot determine which network the machines are on";
  const choices = outer.map(({ address, name }) => `${address} (${name})`).join(" or ");
  throw new UsageError(
    `${fault}: ${choices ? `set --address to ${choices}` : "connect this computer to a network"}`,
  );
}

/**
 * Returns the patch that makes `server` (`ADDRESS:PORT`) the mirror of the registries `hosts`.
 * Nodes trust `ca` only for that server.
 */
export function mirrorPatch(hosts: readonly string[], server: string, ca: string): string {
  const mirrors = Object.fromEntries(
    hosts.map((host) => [host, { endpoints: [`https://${server}`] }]),
  );
  const config = { [server]: { tls: { ca: base64(ca) } } };
  return stringify({ machine: { registries: { mirrors, config } } }, { lineWidth: 0 });
}

/**
 * Saves the mirror patch, and returns its path if it has changed. The name of the file sorts first,
 * so that the user's patches can override it.
 */
export async function savePatch(cluster: ClusterFile, patch: string): Promise<string | undefined> {
  const path = join(cluster.patchesDir, "all", "00-serve.yaml");
  const text =
    `# The serve command overwrites this file unless you pass --write-patch=false.\n${patch}`;
  if (await Deno.readTextFile(path).catch(() => "") === text) return undefined;
  await writeWhole(path, text, 0o644);
  await giveToOwner(cluster, [dirname(path), path]);
  return path;
}

/**
 * Gives files to the owner of topf.yaml, because under sudo they would belong to root. Errors are
 * ignored, because some file systems have no owners.
 */
export async function giveToOwner(cluster: ClusterFile, paths: readonly string[]): Promise<void> {
  const { uid, gid } = await Deno.stat(cluster.path);
  for (const path of paths) {
    if (!(await Deno.lstat(path)).isSymlink) await Deno.chown(path, uid, gid).catch(() => {});
  }
}
