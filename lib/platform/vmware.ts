/** VMware: the variables `guestinfo.*`, and the properties of an OVF environment. */
import type { Cloud, PlatformIo } from "./cloud.ts";
import { readNetworkConfig } from "./network_config.ts";
import { unpack } from "./user_data.ts";
import { decode, fields, parseFields, text, unescapeXml } from "./values.ts";

/** Where the configuration can be: the name of Talos, and those of cloud-init. */
const CONFIG_KEYS = ["talos.config", "userdata", "user-data"];
const PROPERTY = /<(?:\w+:)?Property\s[^<>]*>/g;

export const VMWARE: Cloud = {
  name: "vmware",
  format: "ova",
  servers: [],
  async facts(io) {
    const get = await variables(io);
    const document = async (name: string, value: string) =>
      parseFields(name, await unpack(new TextEncoder().encode(value)));
    const meta = await document("guestinfo.metadata", await get("metadata"));
    const network = typeof meta.network === "string"
      ? await document("the network in guestinfo.metadata", meta.network)
      : fields(meta.network);
    const hostname = text(meta["local-hostname"] ?? meta.hostname) || await get("hostname");
    return { network: { ...readNetworkConfig(network), hostname: hostname || undefined } };
  },
  async userData(io) {
    const get = await variables(io);
    for (const key of CONFIG_KEYS) {
      const value = await get(key);
      if (value !== "") return new TextEncoder().encode(value);
    }
    return undefined;
  },
  // Each process can read guestinfo with an instruction that the hypervisor intercepts.
  async eraseUserData(io) {
    const replace = async (key: string, change: (value: string) => string) => {
      const value = await infoGet(io, key);
      if (change(value) === value) return;
      // VMware refuses an empty value.
      if (await io.guestRpc(`info-set guestinfo.${key} ${change(value) || " "}`) === undefined) {
        throw new Error(`Cannot erase guestinfo.${key}: VMware refuses to change it`);
      }
    };
    const isConfig = (tag: string) => CONFIG_KEYS.includes(propertyOf(tag)[0]);
    // An environment on a CD needs privileges, and the hypervisor may not be reachable then.
    if (await io.cd("ovf-env.xml") && !await isReachable(io)) return;
    for (const key of CONFIG_KEYS) await replace(key, () => "");
    await replace("ovfEnv", (xml) =>
      xml.replace(
        PROPERTY,
        (tag) => isConfig(tag) ? tag.replace(/(\bvalue=")[^"]*/, "$1") : tag,
      ));
  },
};

async function infoGet(io: PlatformIo, key: string): Promise<string> {
  return (await io.guestRpc(`info-get guestinfo.${key}`))?.trim() ?? "";
}

function isReachable(io: PlatformIo): Promise<boolean> {
  return infoGet(io, "ovfEnv").then(() => true, () => false);
}

/** Returns a function that reads a variable, or else a property. A missing one is empty. */
async function variables(io: PlatformIo): Promise<(key: string) => Promise<string>> {
  const cd = await io.cd("ovf-env.xml");
  const hasGuestinfo = !cd || await isReachable(io);
  const environment = (hasGuestinfo && await infoGet(io, "ovfEnv")) || decode(cd);
  const properties = new Map(environment.match(PROPERTY)?.map(propertyOf));
  return async (key) => (hasGuestinfo && await infoGet(io, key)) || (properties.get(key) ?? "");
}

function propertyOf(tag: string): [key: string, value: string] {
  const attribute = (name: string) =>
    unescapeXml(new RegExp(`\\b${name}="([^"]*)"`).exec(tag)?.[1] ?? "").trim();
  return [attribute("key").replace(/^guestinfo\./, ""), attribute("value")];
}
