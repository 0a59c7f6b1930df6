/** The UUID of the machine, and the names that Kubernetes and storage servers know it by. */
import { isPhysical } from "$lib/config/mod.ts";
import { isPlaceholderUuid } from "$lib/platform/mod.ts";
import type { NetworkStatus } from "$lib/resources/mod.ts";
import type { Latest } from "$lib/service/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import type { StateVolume } from "../config/state_volume.ts";
import type { Host } from "../init/host.ts";
import { ETC_SOURCES, etcSource, writeEtcFile } from "../init/rootfs.ts";
import type { Binder } from "../process/files.ts";
import type { Task } from "../init/sequencer.ts";

/** Returns the SMBIOS UUID of the machine, even a placeholder. Undefined if there is none. */
export function machineUuid(): string | undefined {
  try {
    return Deno.readTextFileSync("/sys/class/dmi/id/product_uuid").trim().toLowerCase();
  } catch {
    return undefined;
  }
}

/** Returns the UUID of the node, unless it has none or a placeholder. */
export function uniqueUuid(
  { platform, cmdline }: Pick<Host, "platform" | "cmdline">,
  readFirmware = machineUuid,
): string | undefined {
  // In a container, SMBIOS has the UUID of the host.
  const uuid = platform.has.firmware ? readFirmware() : cmdline.last("talos.uuid");
  return uuid === undefined || isPlaceholderUuid(uuid) ? undefined : uuid;
}

/** Returns the hardware addresses of the network cards, sorted. */
export function cardAddresses(network: NetworkStatus | undefined): string[] {
  return Object.entries(network?.links ?? {})
    .filter(([name, { kind }]) => isPhysical({ name, kind }))
    .map(([, link]) => link.permanentAddr ?? link.hardwareAddr).toSorted();
}

/**
 * Writes the files that identify the machine to Kubernetes and to storage servers, and bind-mounts
 * them into /etc. Without a UUID they are random until `keepMachineId()` runs.
 */
export function createMachineIdFile(deps: { mounter: Binder; uuid: string | undefined }): Task {
  return {
    name: "createMachineIDFile",
    async run() {
      const files = await identityFiles(deps.uuid ?? crypto.randomUUID());
      for (const [name, text] of Object.entries(files)) {
        await writeEtcFile(deps.mounter, name, text);
      }
    },
  };
}

export interface MachineIdDeps {
  readonly host: Pick<Host, "platform" | "cmdline">;
  readonly config: { readonly saved: StateVolume };
  readonly runtime: { readonly network: Latest<NetworkStatus> };
  readonly log: (line: string) => void;
}

/**
 * Gives a machine without a UUID the same names in each boot, because storage servers admit it by
 * them. They come from its cards, and are saved on STATE so that they outlast a change of cards.
 */
export function keepMachineId(
  { host, config, runtime, log }: MachineIdDeps,
  { etc = ETC_SOURCES, readFirmware = machineUuid } = {},
): Task {
  return {
    name: "keepMachineID",
    async run() {
      if (uniqueUuid(host, readFirmware) !== undefined) return;
      const file = config.saved.file("machine-id-source");
      const logError = (error: unknown) => log(`Cannot save the machine ID: ${messageOf(error)}`);
      const saved = await file.read().catch(logError);
      const source = saved || cardAddresses(runtime.network.value).join() || crypto.randomUUID();
      if (file.available && !saved) await file.write(source).catch(logError);
      log("the machine's UUID is missing or a placeholder, so its IDs are based on MAC addresses");
      // In place, because the files are mounted.
      for (const [name, text] of Object.entries(await identityFiles(source))) {
        await Deno.writeTextFile(etcSource(name, etc), text);
      }
    },
  };
}

/** Returns the files by their names in /etc. Storage servers do not learn the machine-id. */
export async function identityFiles(uuid: string): Promise<Record<string, string>> {
  const id = (await machineId(`storage ${uuid}`)).trim();
  const hostId = id.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  return {
    "machine-id": await machineId(uuid),
    "iscsi/initiatorname.iscsi": `InitiatorName=iqn.2017-11.dev.talos:${id}\n`,
    "nvme/hostid": `${hostId}\n`,
    "nvme/hostnqn": `nqn.2014-08.org.nvmexpress:uuid:${hostId}\n`,
  };
}

/** Returns the content of machine-id(5): a hash that does not reveal the UUID of the machine. */
export async function machineId(uuid: string): Promise<string> {
  const bytes = new TextEncoder().encode(`machine-id ${uuid}`);
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));
  return `${digest.subarray(0, 16).toHex()}\n`;
}
