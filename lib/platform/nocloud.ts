/** The NoCloud source of cloud-init, as in Proxmox and libvirt: a volume or a web server. */
import type { Cloud, MetadataServer, PlatformIo, VolumeFiles } from "./cloud.ts";
import { readNetworkConfig } from "./network_config.ts";
import { decode, fetchExisting, parseFields, text } from "./values.ts";

export const NOCLOUD: Cloud = {
  name: "nocloud",
  format: "raw",
  servers: [],
  async facts(io) {
    const { url, hostname } = await seedOptions(io);
    const files = await readSeed(io, url, ["meta-data", "network-config", "user-data"]);
    const meta = parseFields("meta-data", files["meta-data"]);
    // Proxmox writes the name of the machine only into the user data that it generates.
    const isForCloudInit = decode(files["user-data"]).startsWith("#cloud-config");
    const user = parseFields("user-data", isForCloudInit ? files["user-data"] : undefined);
    const name = meta["local-hostname"] ?? meta.hostname ?? user.fqdn ?? user.hostname;
    return {
      network: {
        ...readNetworkConfig(parseFields("network-config", files["network-config"])),
        hostname: hostname || text(name) || undefined,
      },
      servers: url ? await serversOf(io, url) : [],
    };
  },
  async userData(io) {
    return (await readSeed(io, (await seedOptions(io)).url, ["user-data"]))["user-data"];
  },
};

/** Reads `ds=nocloud-net;s=URL;h=NAME`. */
async function seedOptions(io: PlatformIo) {
  const word = (await io.bootWords()).findLast((one) => /^ds=nocloud(-net)?;/.test(one)) ?? "";
  const option = (keys: string) => new RegExp(`;(?:${keys})=([^;]+)`).exec(word)?.[1];
  const url = option("s|seedfrom");
  if (url !== undefined && !/^https?:$/.test(URL.parse(url)?.protocol ?? "")) {
    throw new SyntaxError('Cannot use "ds=nocloud": the "s" option is not an HTTP URL');
  }
  return { url: url?.replace(/\/?$/, "/"), hostname: option("h|local-hostname") };
}

async function readSeed(
  io: PlatformIo,
  url: string | undefined,
  names: readonly string[],
): Promise<VolumeFiles> {
  if (url === undefined) {
    const files = await io.volume("cidata", ["meta-data", ...names]);
    if (files?.["meta-data"]) return files;
    if (files) {
      throw new SyntaxError('Cannot read the "cidata" volume: the meta-data file is missing');
    }
    throw new Error('Cannot find a "cidata" volume, or "ds=nocloud;s=URL" in the serial number');
  }
  const files: Record<string, Uint8Array> = {};
  for (const name of names) {
    const bytes =
      await (name === "meta-data" ? fetchExisting(io, url + name) : io.http(url + name));
    if (bytes) files[name] = bytes;
  }
  return files;
}

async function serversOf(io: PlatformIo, url: string): Promise<MetadataServer[]> {
  const { hostname, port, protocol } = new URL(url);
  const addresses = await io.resolve(hostname.replace(/^\[|\]$/g, ""));
  return addresses.map((address) => (
    { address, port: Number(port) || (protocol === "https:" ? 443 : 80) }
  ));
}
