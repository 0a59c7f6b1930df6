/** Amazon EC2, with version 2 of its metadata service. */
import {
  type Cloud,
  type HttpOptions,
  METADATA_ADDRESS,
  METADATA_URL,
  type PlatformIo,
} from "./cloud.ts";
import { byMac, networkOf } from "./links.ts";
import { decode, fetchExisting, required, texts } from "./values.ts";

const LATEST = `${METADATA_URL}/latest`;

export const AWS: Cloud = {
  name: "aws",
  format: "raw",
  servers: [{ address: METADATA_ADDRESS }, { address: "fd00:ec2::254" }],
  timeServers: ["169.254.169.123"],
  async facts(io) {
    const session = await openSession(io);
    const get = async (path: string) =>
      decode(await io.http(`${LATEST}/meta-data/${path}`, session));
    const need = async (path: string) =>
      decode(await fetchExisting(io, `${LATEST}/meta-data/${path}`, session));
    const id = required("instance-id", await need("instance-id"));
    const zone = required("the zone", await need("placement/availability-zone"));
    // With several domains in the DHCP options of the network, the others follow after blanks.
    const [hostname] = texts((await need("hostname")).split(" "));
    const mac = await need("mac");
    const ipv6 = texts((await get(`network/interfaces/macs/${mac}/ipv6s`)).split("\n"));
    const addressing = [{ dhcp4: true, dhcp6: true }];
    const links = ipv6.length > 0 ? [{ id: mac, selector: byMac(mac), mtu: 0, addressing }] : [];
    return {
      network: { ...networkOf(links), hostname },
      externalNames: texts([await get("public-ipv4"), await get("public-hostname"), ...ipv6]),
      instance: { region: /^\D+\d+/.exec(zone)?.[0], zone, instanceId: id },
      providerId: `aws:///${zone}/${id}`,
    };
  },
  async userData(io) {
    return await io.http(`${LATEST}/user-data`, await openSession(io));
  },
};

async function openSession(io: PlatformIo): Promise<HttpOptions> {
  const headers = { "X-aws-ec2-metadata-token-ttl-seconds": "300" };
  const token = await fetchExisting(io, `${LATEST}/api/token`, { method: "PUT", headers });
  if (!/^[!-~]+$/.test(decode(token))) {
    throw new SyntaxError("The metadata service returned an invalid token");
  }
  return { headers: { "X-aws-ec2-metadata-token": decode(token) } };
}
