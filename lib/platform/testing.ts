/** The metadata of one machine on each platform, as its documentation describes it. */
import { Buffer } from "node:buffer";
import type { PlatformIo, VolumeFiles } from "./cloud.ts";

/** The machine in all metadata. */
export const MACHINE = {
  hostname: "node-7",
  mac: "0e:49:61:0f:c3:11",
  address: "10.8.0.7",
  gateway: "10.8.0.1",
  publicAddress: "192.0.2.54",
} as const;

/** What a platform offers to a machine. */
export interface Offer {
  /** Bodies by method and URL, without the query, except Azure's `comp`. */
  readonly http?: Readonly<Record<string, string | Uint8Array | undefined>>;
  /** The headers that requests to 169.254.169.254 must have. */
  readonly headers?: Readonly<Record<string, string>>;
  readonly volume?: { readonly label: string; readonly files: Files };
  readonly cd?: Files;
  readonly serial?: string;
  /** VMware's guest variables. The command `info-set` changes them. */
  readonly guestinfo?: Record<string, string>;
}

type Files = Readonly<Record<string, string | Uint8Array | undefined>>;

const { hostname, mac, address, gateway, publicAddress } = MACHINE;
const json = JSON.stringify;
const base64 = (data: string | Uint8Array = "") => Buffer.from(data).toString("base64");

function below(prefix: string, files: Files): Files {
  const entries = Object.entries(files);
  return Object.fromEntries(
    entries.map(([name, body]) => [`GET http://169.254.169.254/${prefix}${name}`, body]),
  );
}

/** A `network-config` with the static address of the machine. */
export const NETPLAN = `version: 2
ethernets:
  uplink:
    match: {macaddress: "${mac}"}
    addresses: [${address}/24]
    routes: [{to: 0.0.0.0/0, via: ${gateway}}]
    nameservers: {addresses: [${gateway}], search: [example.test]}
`;

function openstackFiles(userData: Uint8Array | undefined): Files {
  const route = { network: "0.0.0.0", netmask: "0.0.0.0", gateway };
  const network = { ip_address: address, netmask: "255.255.255.0", routes: [route] };
  return {
    "openstack/latest/meta_data.json": json({
      uuid: "83679162-1378",
      hostname: `${hostname}.nova`,
    }),
    "openstack/latest/network_data.json": json({
      links: [{ id: "tap1", type: "ovs", ethernet_mac_address: mac, mtu: 1450 }],
      networks: [{ id: "network0", link: "tap1", type: "ipv4", ...network }],
      services: [{ type: "dns", address: gateway }],
    }),
    "openstack/latest/user_data": userData,
  };
}

/** Returns an OVF environment with these properties. */
export function ovfEnvironment(properties: Readonly<Record<string, string>>): string {
  const tags = Object.entries(properties)
    .map(([key, value]) => `<Property oe:key="${key}" oe:value="${value}"/>`);
  const namespace = '"http://schemas.dmtf.org/ovf/environment/1"';
  return `<?xml version="1.0"?>\n<Environment xmlns=${namespace} xmlns:oe=${namespace} oe:id="">
    <PropertySection>${tags.join("\n")}</PropertySection></Environment>`;
}

function azureOffer(userData: Uint8Array | undefined): Offer {
  const compute = {
    name: "resource-name",
    resourceId: "/subscriptions/S1/resourceGroups/Nodes/providers/Microsoft.Compute/" +
      "virtualMachines/Resource-name",
    osProfile: { computerName: hostname },
    userData: "",
  };
  const card = {
    macAddress: mac.replaceAll(":", "").toUpperCase(),
    ipv4: { ipAddress: [{ privateIpAddress: address, publicIpAddress: "" }] },
    ipv6: { ipAddress: [] },
  };
  const publicIpAddresses = [{ frontendIpAddress: publicAddress, privateIpAddress: address }];
  return {
    headers: { Metadata: "true" },
    http: {
      ...below("metadata/", {
        instance: json({ compute, network: { interface: [card] } }),
        loadbalancer: json({ loadbalancer: { publicIpAddresses } }),
      }),
      "GET http://168.63.129.16/machine/?comp=goalstate": `<GoalState><Incarnation>3</Incarnation>
        <Container><ContainerId>c-1</ContainerId><RoleInstanceList><RoleInstance>
        <InstanceId>i-1._${hostname}</InstanceId></RoleInstance></RoleInstanceList></Container>
        </GoalState>`,
      "POST http://168.63.129.16/machine/?comp=health": "",
    },
    cd: {
      "ovf-env.xml": `<ns0:Environment xmlns:ns0="http://schemas.dmtf.org/ovf/environment/1"
        xmlns:ns1="http://schemas.microsoft.com/windowsazure"><ns1:ProvisioningSection>
        <ns1:LinuxProvisioningConfigurationSet><ns1:HostName>${hostname}</ns1:HostName>
        <ns1:UserName>talos</ns1:UserName><ns1:CustomData>${base64(userData)}</ns1:CustomData>
        </ns1:LinuxProvisioningConfigurationSet></ns1:ProvisioningSection>
        <ns1:PlatformSettingsSection><ns1:PlatformSettings/></ns1:PlatformSettingsSection>
        </ns0:Environment>`,
    },
  };
}

/** The offers by platform, and after a slash by variant. */
export const OFFERS: Readonly<Record<string, (userData: Uint8Array | undefined) => Offer>> = {
  "aws": (userData) => ({
    headers: { "X-aws-ec2-metadata-token": "AQAE==" },
    http: {
      "PUT http://169.254.169.254/latest/api/token": "AQAE==",
      ...below("latest/", { "user-data": userData }),
      ...below("latest/meta-data/", {
        "instance-id": "i-123",
        "placement/availability-zone": "us-east-1a",
        "hostname": `${hostname}.ec2.internal second.test`,
        "mac": mac,
        "public-ipv4": publicAddress,
      }),
    },
  }),
  "azure": azureOffer,
  "digital-ocean": (userData) => ({
    http: below("metadata/", {
      "v1/user-data": base64(userData),
      "v1.json": json({
        droplet_id: 2756294,
        user_data: base64(userData),
        hostname,
        dns: { nameservers: [gateway] },
        interfaces: {
          public: [{
            type: "public",
            mac,
            ipv4: { ip_address: address, netmask: "255.255.255.0", gateway },
            anchor_ipv4: { ip_address: "10.17.0.5", netmask: "255.255.0.0", gateway: "10.17.0.1" },
          }],
        },
        floating_ip: { ipv4: { active: false } },
        reserved_ip: { ipv4: { active: true, ip_address: publicAddress } },
      }),
    }),
  }),
  "gcp": (userData) => ({
    headers: { "Metadata-Flavor": "Google" },
    http: below("computeMetadata/v1/", {
      "project/project-id": "project-1",
      "project/attributes/": "{}",
      "instance/id": "4520031799277581759",
      "instance/name": hostname,
      "instance/hostname": `${hostname}.c.project-1.internal`,
      "instance/zone": "projects/12345/zones/europe-west1-b",
      "instance/attributes/": json(
        { "user-data": base64(userData), "user-data-encoding": "base64" },
      ),
      "instance/attributes/user-data": userData && base64(userData),
      "instance/network-interfaces/": json([
        { mac, mtu: 1460, ip: address, accessConfigs: [{ externalIp: publicAddress }] },
      ]),
    }),
  }),
  "hcloud": (userData) => ({
    http: below("hetzner/v1/", {
      userdata: base64(userData),
      metadata: `hostname: ${hostname}
instance-id: 42
public-ipv4: ${publicAddress}
network-config:
  version: 1
  config:
  - type: physical
    name: eth0
    mac_address: ${mac}
    subnets:
    - {ipv4: true, type: dhcp}
    - {ipv6: true, type: static, address: "2001:db8::1/64", gateway: "fe80::1",
       dns_nameservers: ["2001:db8::53"]}
`,
    }),
  }),
  "nocloud": (userData) => ({
    volume: {
      label: "cidata",
      files: {
        "meta-data": `instance-id: iid-1\nlocal-hostname: ${hostname}\n`,
        "network-config": NETPLAN,
        "user-data": userData ?? "",
      },
    },
  }),
  "nocloud/net": (userData) => ({
    serial: `ds=nocloud-net;s=http://${gateway}:8000/secret;h=${hostname}`,
    http: {
      [`GET http://${gateway}:8000/secret/meta-data`]: "instance-id: iid-1\n",
      [`GET http://${gateway}:8000/secret/user-data`]: userData,
    },
  }),
  "openstack": (userData) => ({
    http: below("", { ...openstackFiles(userData), "latest/meta-data/public-ipv4": publicAddress }),
  }),
  "openstack/drive": (userData) => ({
    volume: {
      label: "config-2",
      files: {
        ...openstackFiles(userData),
        "ec2/latest/meta-data.json": json({ "public-ipv4": publicAddress }),
      },
    },
  }),
  "vmware": (userData) => ({
    guestinfo: {
      "userdata": base64(userData),
      "userdata.encoding": "base64",
      "metadata": base64(
        json({
          "local-hostname": hostname,
          "network": base64(NETPLAN),
          "network.encoding": "base64",
        }),
      ),
      "metadata.encoding": "base64",
    },
  }),
  "vmware/cd": (userData) => ({
    cd: { "ovf-env.xml": ovfEnvironment({ "talos.config": base64(userData), hostname }) },
  }),
};

export function bytesOf(content: string | Uint8Array): Uint8Array<ArrayBuffer> {
  return new Uint8Array(Buffer.from(content));
}

/** Returns the HTTP server of an offer. It adds the bodies of POST requests to `posted`. */
export function metadataServer(
  { http = {}, headers = {} }: Offer,
  posted: string[] = [],
): (request: Request) => Promise<Response> {
  return async (request) => {
    const { method, url } = request;
    const body = http[`${method} ${url.replace(/\?(?!comp=).*/, "")}`];
    const needed = method === "GET" && url.includes("//169.254.") ? Object.entries(headers) : [];
    if (needed.some(([name, value]) => request.headers.get(name) !== value)) {
      return new Response(null, { status: 401 });
    }
    if (method === "POST") posted.push(await request.text());
    return body === undefined ? new Response(null, { status: 404 }) : new Response(bytesOf(body));
  };
}

/** Returns VMware's reply to a command. */
export function guestRpcReply(guestinfo: Record<string, string>, command: string): string {
  const [, verb, key = "", value] = /^info-([gs]et) guestinfo\.(\S+)(?: (.+))?$/s.exec(command) ??
    [];
  if (verb === "get") return key in guestinfo ? `1 ${guestinfo[key]}` : "0 No value found";
  if (value === undefined) return "0 Invalid arguments";
  guestinfo[key] = value;
  return "1 ";
}

/** Returns the access of a machine to an offer, without sockets or mounts. */
export function offerIo(offer: Offer, posted?: string[]): PlatformIo {
  const serve = metadataServer(offer, posted);
  const read = (files: Files, names: readonly string[]): VolumeFiles =>
    Object.fromEntries(
      names.flatMap((name) => files[name] === undefined ? [] : [[name, bytesOf(files[name])]]),
    );
  return {
    async http(url, options) {
      const response = await serve(new Request(url, options));
      if (response.status === 404) return undefined;
      if (!response.ok) throw new Error(`the server returned HTTP ${response.status}`);
      return await response.bytes();
    },
    volume: async (label, names) =>
      offer.volume?.label === label ? read(offer.volume.files, names) : undefined,
    cd: async (file) => read(offer.cd ?? {}, [file])[file],
    bootWords: async () => [offer.serial ?? ""],
    resolve: async (host) => [host],
    async guestRpc(command) {
      if (!offer.guestinfo) throw new Error("no such device");
      const reply = guestRpcReply(offer.guestinfo, command);
      return reply.startsWith("1") ? reply.slice(2) : undefined;
    },
  };
}
