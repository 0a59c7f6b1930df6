/** Microsoft Azure: its metadata service, its provisioning CD and its WireServer. */
import { type Cloud, METADATA_ADDRESS, METADATA_URL, type PlatformIo } from "./cloud.ts";
import { byMac, networkOf } from "./links.ts";
import {
  decode,
  fetchExisting,
  fields,
  list,
  parseFields,
  required,
  text,
  texts,
  xmlText,
} from "./values.ts";

/**
 * Azure's wire server. It is also the name server, and the source of the probes of load balancers.
 */
const WIRE_SERVER = "168.63.129.16";
const AGENT = { "x-ms-agent-name": "talos", "x-ms-version": "2012-11-30" };

export const AZURE: Cloud = {
  name: "azure",
  format: "vhd",
  servers: [{ address: METADATA_ADDRESS }, { address: WIRE_SERVER }],
  async facts(io) {
    const { compute, network } = await read(io, "instance");
    const { resourceId, osProfile, name, location, zone, vmSize, priority } = fields(compute);
    const region = text(location).toLowerCase();
    const cards = list(fields(network).interface).map(fields);
    const addressesOf = (family: unknown) => list(fields(family).ipAddress).map(fields);
    const links = cards.filter(({ ipv6 }) => addressesOf(ipv6).length > 0).map((card) => ({
      id: text(card.macAddress),
      // An accelerated card has a second interface with the same hardware address.
      selector: { ...byMac(text(card.macAddress).match(/\w\w/g)?.join(":")), driver: "hv_netvsc" },
      mtu: 0,
      addressing: [{ dhcp4: true, dhcp6: true }],
    }));
    // Only this document has public addresses of the standard SKU. Many machines lack it.
    const balancer = await read(io, "loadbalancer").catch(() => fields({}));
    const frontends = list(fields(balancer.loadbalancer).publicIpAddresses).map(fields);
    const addresses = cards.flatMap(({ ipv4, ipv6 }) => [ipv4, ipv6].flatMap(addressesOf));
    const id = required("resourceId", resourceId);
    return {
      network: { ...networkOf(links), hostname: text(fields(osProfile).computerName || name) },
      externalNames: texts([
        ...addresses.map(({ publicIpAddress }) => publicIpAddress),
        ...frontends.map(({ frontendIpAddress }) => text(frontendIpAddress).replace(/[[\]]/g, "")),
      ]),
      instance: {
        region,
        zone: text(zone) && `${region}-${text(zone)}`,
        instanceType: text(vmSize),
        instanceId: id,
        spot: priority === "Spot",
      },
      providerId: `azure://${
        id.replace(/(?<=\/resourceGroups\/)[^/]+/i, (group) => group.toLowerCase())
      }`,
    };
  },
  async userData(io) {
    const environment = await io.cd("ovf-env.xml");
    const data = xmlText(decode(environment), "CustomData") ||
      text(fields((await read(io, "instance")).compute).userData);
    if (data !== "") return new TextEncoder().encode(data);
    if (environment) return undefined;
    // The drive may appear later.
    throw new Error("Cannot find user data or a CD with custom data");
  },
  // Azure fails the deployment of a machine that does not report within 20 minutes.
  async reportReady(io) {
    const url = (part: string) => `http://${WIRE_SERVER}/machine/?comp=${part}`;
    const goal = decode(await fetchExisting(io, url("goalstate"), { headers: AGENT }));
    const element = (name: string) => `<${name}>${required(name, xmlText(goal, name))}</${name}>`;
    const body = '<?xml version="1.0" encoding="utf-8"?><Health><GoalStateIncarnation>' +
      `${required("Incarnation", xmlText(goal, "Incarnation"))}</GoalStateIncarnation>` +
      `<Container>${element("ContainerId")}<RoleInstanceList><Role>${element("InstanceId")}` +
      "<Health><State>Ready</State></Health></Role></RoleInstanceList></Container></Health>";
    const headers = { ...AGENT, "Content-Type": "text/xml; charset=utf-8" };
    await fetchExisting(io, url("health"), { method: "POST", headers, body });
  },
};

async function read(io: PlatformIo, name: string) {
  const url = `${METADATA_URL}/metadata/${name}?api-version=2021-12-13`;
  return parseFields(name, await fetchExisting(io, url, { headers: { Metadata: "true" } }));
}
