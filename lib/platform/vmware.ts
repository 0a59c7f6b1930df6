/** VMware: the variables `guestinfo.*`, and the properties of an OVF environment. */
import type { Cloud, PlatformIo } from "./cloud.ts";
import { readNetworkConfig } from "./network_config.ts";
import { unpack } from "./user_data.ts";
import { decode, fields, parseFields, text, unescapeXml } from "./values.ts";

/** Where the configuration can be: the name of Talos, and those of cloud-init. */
const CONFIG_KEYS = ["talos.config", "userdata", "user-data"];
/** The guest variables that can hold the facts. */
const FACT_KEYS = ["metadata", "hostname"];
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
  // Each process can read and write guestinfo with an instruction that the hypervisor intercepts.
  async eraseUserData(io) {
    // An environment on a CD needs privileges, and the hypervisor may not be reachable then.
    if (await io.cd("ovf-env.xml") && !await isReachable(io)) return;
    const [refused] = await erase(io, CONFIG_KEYS);
    if (refused) throw new Error(`Cannot erase guestinfo.${refused}: VMware rejected the change`);
  },
  async eraseChanges(io, trusted) {
    if (!await isReachable(io)) return;
    const facts = await VMWARE.facts(io).catch(() => undefined);
    const isSame = facts !== undefined && JSON.stringify(facts) === JSON.stringify(trusted);
    // What VMware refuses to change, no pod has written.
    await erase(io, isSame ? CONFIG_KEYS : [...CONFIG_KEYS, ...FACT_KEYS]);
  },
};

/** Erases variables and properties. Returns the variables that VMware refuses to change. */
async function erase(io: PlatformIo, keys: readonly string[]): Promise<string[]> {
  const eraseProperty = (tag: string) =>
    keys.includes(propertyOf(tag)[0]) ? tag.replace(/(\bvalue=")[^"]*/, "$1") : tag;
  const refused: string[] = [];
  for (const key of [...keys, "ovfEnv"]) {
    const value = await infoGet(io, key);
    const rest = key === "ovfEnv" ? value.replace(PROPERTY, eraseProperty) : "";
    if (rest === value) continue;
    // VMware refuses an empty value.
    const reply = await io.guestRpc(`info-set guestinfo.${key} ${rest || " "}`);
    if (reply === undefined) refused.push(key);
  }
  return refused;
}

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
