/** Hetzner Cloud. */
import { type Cloud, METADATA_ADDRESS, METADATA_URL } from "./cloud.ts";
import { readNetworkConfig } from "./network_config.ts";
import { fetchExisting, fields, parseFields, required, text, texts } from "./values.ts";

const V1 = `${METADATA_URL}/hetzner/v1`;

export const HCLOUD: Cloud = {
  name: "hcloud",
  // The rescue system downloads this image and copies it onto the disk.
  format: "raw.xz",
  servers: [{ address: METADATA_ADDRESS }],
  timeServers: ["ntp1.hetzner.de", "ntp2.hetzner.com", "ntp3.hetzner.net"],
  async facts(io) {
    const meta = parseFields("metadata", await fetchExisting(io, `${V1}/metadata`));
    const network = readNetworkConfig(fields(meta["network-config"]));
    const zone = text(meta["availability-zone"]);
    const hasDhcp = text(meta["public-ipv4"]) !== "";
    // The list has only IPv6 servers, which would hide those of DHCP from pods without IPv6.
    const notes = network.nameservers?.map((server) => `the DNS server ${server}`) ?? [];
    return {
      network: {
        ...network,
        ...hasDhcp && { nameservers: [], notes },
        hostname: text(meta.hostname),
      },
      externalNames: texts(meta["public-ipv4"]),
      instance: { region: zone.split("-")[0], zone, instanceId: text(meta["instance-id"]) },
      providerId: `hcloud://${required("instance-id", meta["instance-id"])}`,
    };
  },
  userData: (io) => io.http(`${V1}/userdata`),
};
