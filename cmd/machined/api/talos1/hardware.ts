/** The types of Talos 1.x for the hardware and the kernel. A container shows none of its host's. */
import { readdir } from "node:fs/promises";
import { parseSmbios } from "$lib/procfs/mod.ts";
import { precondition } from "../../config/refusals.ts";
import { kernelSysctls, KSPP_SYSCTLS, REQUIRED_SYSCTLS } from "../../init/kernel.ts";
import { hasSecureBoot } from "../../release/slots.ts";
import { uniqueUuid } from "../../settings/machine_id.ts";
import { numbered } from "./fields.ts";
import {
  activeConfig,
  ifMissing,
  readFact,
  type Specs,
  type Talos1Type,
  type TypeSources,
} from "./type.ts";

async function smbios({ host, root }: TypeSources) {
  const path = `${root}/sys/firmware/dmi/tables/DMI`;
  const none = new Uint8Array();
  return parseSmbios(
    host.platform.has.firmware ? await Deno.readFile(path).catch(ifMissing(none)) : none,
  );
}

/**
 * Returns hardware parts by their slot. It throws instead of returning an empty list, because every
 * machine has processors and memory.
 */
function bySlot<T extends object>(parts: readonly T[], slot: (part: T) => string): Specs {
  if (parts.length === 0) {
    throw precondition(
      "Cannot list the hardware: the SMBIOS tables do not describe it; use " +
        '"talosctl dashboard"',
    );
  }
  const ids = parts.map((part) => slot(part).replaceAll(" ", "-") || "UNKNOWN");
  return Object.fromEntries(
    ids.map((id, at) => [ids.indexOf(id) < at ? `${id}-${at}` : id, parts[at]]),
  );
}

async function systemInformation(node: TypeSources): Promise<Specs> {
  const { system } = await smbios(node);
  const uuid = node.host.platform.has.firmware
    ? await readFact(node, "/sys/class/dmi/id/product_uuid")
    : uniqueUuid(node.host);
  // Hypervisors pass the URL of the configuration in the serial number.
  const serialnumber = system?.serialnumber.includes("://") ? undefined : system?.serialnumber;
  // Readers get this type, and the key of a volume can be derived from the UUID.
  const { systemDiskEncryption, volumes } = (await activeConfig(node))?.machine ?? {};
  const isKey = JSON.stringify([systemDiskEncryption, volumes]).includes('"nodeID":');
  return { systeminformation: { ...system, serialnumber, uuid: isKey ? undefined : uuid } };
}

async function pciDevices(node: TypeSources): Promise<Specs> {
  if (!node.host.platform.has.kernel) return {};
  const directory = "/sys/bus/pci/devices";
  const specs: Record<string, object> = {};
  for (const id of await readdir(node.root + directory).catch(ifMissing([]))) {
    const read = (file: string) => readFact(node, `${directory}/${id}/${file}`);
    const code = await read("class");
    specs[id] = {
      class_id: code.slice(0, 4),
      subclass_id: `0x${code.slice(4, 6)}`,
      vendor_id: await read("vendor"),
      product_id: await read("device"),
      driver: /^DRIVER=(.*)/m.exec(await read("uevent"))?.[1],
    };
  }
  return specs;
}

async function securityState(node: TypeSources): Promise<Specs> {
  if (!node.host.platform.has.kernel) return { securitystate: { secureBoot: false } };
  const directory = `${node.root}/sys/firmware/efi/efivars`;
  const variables = await readdir(directory).catch(ifMissing([]));
  return {
    securitystate: {
      secureBoot: hasSecureBoot(directory),
      bootedWithUKI: variables.some((name) => name.startsWith("StubInfo-")),
      // A kernel without the parameter loads no modules at all.
      moduleSignatureEnforced:
        await readFact(node, "/sys/module/module/parameters/sig_enforce") !== "N",
    },
  };
}

/** Leaves out their addresses, which would help to attack the kernel. */
async function modules(node: TypeSources): Promise<Specs> {
  const text = node.host.platform.has.kernel ? await readFact(node, "/proc/modules") : "";
  return Object.fromEntries(
    text.split("\n").filter(Boolean).map((line) => {
      const [name, size, count, users = "", state] = line.split(" ");
      const dependencies = users.split(",").filter((user) => /^\w/.test(user));
      return [name, {
        size: Number(size),
        referenceCount: Number(count) || 0,
        dependencies,
        state,
      }];
    }),
  );
}

async function sysctls(node: TypeSources): Promise<Specs> {
  const configured = (await activeConfig(node))?.machine.sysctls;
  return Object.fromEntries(
    Object.keys({ ...KSPP_SYSCTLS, ...REQUIRED_SYSCTLS, ...configured }).map((name) => {
      const current = kernelSysctls.read(name);
      return [`proc.sys.${name}`, {
        current: current ?? "",
        unsupported: !kernelSysctls.exists(name),
      }];
    }),
  );
}

const MODEL = { Manufacturer: "manufacturer", Model: "productName" };

export const HARDWARE_TYPES: readonly Talos1Type[] = [
  {
    type: "SystemInformations.hardware.talos.dev",
    namespace: "hardware",
    columns: { ...MODEL, SerialNumber: "serialnumber", UUID: "uuid" },
    fields: { ...numbered(1, "manufacturer productName version serialnumber uuid"), skuNumber: 7 },
    specs: systemInformation,
  },
  {
    type: "Processors.hardware.talos.dev",
    namespace: "hardware",
    aliases: ["cpus", "cpu"],
    columns: { ...MODEL, Cores: "coreCount", Threads: "threadCount" },
    fields: {
      ...numbered(1, "socket manufacturer productName maxSpeedMhz bootSpeedMhz status"),
      ...numbered(7, "serialNumber assetTag partNumber coreCount coreEnabled threadCount"),
    },
    specs: async (node) => bySlot((await smbios(node)).processors, ({ socket }) => socket),
  },
  {
    type: "MemoryModules.hardware.talos.dev",
    namespace: "hardware",
    aliases: ["ram"],
    columns: { ...MODEL, SizeMiB: "sizeMiB" },
    fields: {
      ...numbered(1, "sizeMiB deviceLocator bankLocator speed"),
      ...numbered(5, "manufacturer serialNumber assetTag productName"),
    },
    specs: async (node) => bySlot((await smbios(node)).memory, (one) => one.deviceLocator),
  },
  {
    type: "PCIDevices.hardware.talos.dev",
    namespace: "hardware",
    aliases: ["devices", "device"],
    columns: { Class: "class_id", Vendor: "vendor_id", Product: "product_id", Driver: "driver" },
    fields: numbered(5, "class_id subclass_id vendor_id product_id driver"),
    specs: pciDevices,
  },
  {
    type: "SecurityStates.talos.dev",
    columns: { SecureBoot: "secureBoot", ModuleSignatureEnforced: "moduleSignatureEnforced" },
    fields: { secureBoot: 1, bootedWithUKI: 5, moduleSignatureEnforced: 7 },
    specs: securityState,
  },
  {
    type: "LoadedKernelModules.runtime.talos.dev",
    aliases: ["module", "modules"],
    columns: { State: "state" },
    fields: numbered(1, "size referenceCount dependencies state"),
    specs: modules,
  },
  {
    type: "KernelCmdlines.runtime.talos.dev",
    aliases: ["cmdline"],
    // It can contain the URL of the configuration.
    sensitive: true,
    columns: { Cmdline: "cmdline" },
    fields: { cmdline: 1 },
    specs: ({ host }) => ({ cmdline: { cmdline: `${host.cmdline}` } }),
  },
  {
    type: "KernelParamStatuses.runtime.talos.dev",
    aliases: ["sysctls", "kernelparameters", "kernelparams"],
    // Some are keys, such as net.ipv4.tcp_fastopen_key.
    sensitive: true,
    columns: { Current: "current", Unsupported: "unsupported" },
    fields: { current: 1, unsupported: 3 },
    specs: sysctls,
  },
];
