/** OpenStack: its config drive, or else its metadata service. */
import { type Cloud, METADATA_ADDRESS, METADATA_URL } from "./cloud.ts";
import { byMac, type Link, networkOf } from "./links.ts";
import { readSubnet } from "./network_config.ts";
import {
  count,
  decode,
  fetchExisting,
  type Fields,
  fields,
  list,
  parseFields,
  required,
  text,
  texts,
} from "./values.ts";

const META = "openstack/latest/meta_data.json";
const NETWORK = "openstack/latest/network_data.json";
const USER = "openstack/latest/user_data";
const EC2 = "ec2/latest/meta-data.json";

export const OPENSTACK: Cloud = {
  name: "openstack",
  format: "raw",
  servers: [{ address: METADATA_ADDRESS }],
  async facts(io) {
    const drive = await io.volume("config-2", [META, NETWORK, EC2]);
    const meta = parseFields(
      "meta_data.json",
      drive ? drive[META] : await fetchExisting(io, `${METADATA_URL}/${META}`),
    );
    const { links, networks, services } = parseFields(
      "network_data.json",
      drive ? drive[NETWORK] : await io.http(`${METADATA_URL}/${NETWORK}`),
    );
    const subnets = list(networks).map(fields);
    const offered = [services, ...subnets.map((one) => one.services)].flatMap(list).map(fields);
    const nameservers = offered.filter(({ type }) => type === "dns")
      .map(({ address }) => text(address));
    const cards = list(links).map(fields);
    const ignored = [
      ...subnets.filter(({ link }) => !cards.some(({ id }) => id === link))
        .map(({ id }) => `${text(id)}: a network without a link`),
      ...offered.filter(({ type }) => type !== "dns").map(({ type }) => `services: ${text(type)}`),
    ];
    // The drive has the floating address only from the time when the machine was created.
    const floating = drive ? parseFields("meta-data.json", drive[EC2])["public-ipv4"] : decode(
      await io.http(`${METADATA_URL}/latest/meta-data/public-ipv4`),
    );
    return {
      network: {
        ...networkOf(linksOf(cards, subnets), [{ nameservers, ignored }]),
        hostname: text(meta.hostname) || undefined,
      },
      externalNames: texts(floating),
      instance: { zone: text(meta.availability_zone), instanceId: text(meta.uuid) },
      providerId: `openstack:///${required("uuid", meta.uuid)}`,
    };
  },
  async userData(io) {
    const drive = await io.volume("config-2", [USER]);
    return drive ? drive[USER] : await io.http(`${METADATA_URL}/${USER}`);
  },
};

/**
 * Converts the links of the metadata. The IDs of links are too long for interfaces, so bonds and
 * VLANs get names of their own.
 */
function linksOf(links: readonly Fields[], subnets: readonly Fields[]): Link[] {
  const bonds = links.filter(({ type }) => type === "bond");
  return links.map((entry) => {
    const link = {
      id: text(entry.id),
      mtu: count(entry.mtu),
      addressing: subnets.filter(({ link }) => link === entry.id).map(readSubnet),
    };
    const mac = text(entry.ethernet_mac_address);
    if (entry.type === "bond") {
      const options = Object.entries(entry).filter(([key]) => /^bond_(?!links$)/.test(key));
      const bond = { members: texts(entry.bond_links), options: Object.fromEntries(options) };
      return { ...link, name: `bond${bonds.indexOf(entry)}`, mac, bond };
    }
    if (entry.type !== "vlan") return { ...link, selector: byMac(required("a MAC address", mac)) };
    const vlan = { parent: text(entry.vlan_link), id: count(entry.vlan_id) };
    return { ...link, name: "", mac: text(entry.vlan_mac_address) || mac, vlan };
  });
}
