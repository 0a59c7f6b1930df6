/**
 * The values of `--new`, and the checks for a new machine whose configuration moves it from its
 * current address, usually one from DHCP, to the static address in the cluster folder.
 */
import { isIP } from "node:net";
import { UsageError } from "$lib/cli/mod.ts";
import { retry } from "$lib/clock/mod.ts";
import { canonicalIp } from "$lib/codec/mod.ts";
import type { MachineConfig } from "$lib/config/mod.ts";
import { isTalos, isUntrusted } from "$lib/diagnosis/mod.ts";
import type { NodeState } from "$lib/rollout/state.ts";
import { formatDuration, messageOf } from "$lib/text/mod.ts";
import type { Client } from "../client/client.ts";
import { hostOf } from "../client/route.ts";
import type { FolderNode } from "../folder/mod.ts";
import { readConfig, staticIps } from "../nodes/machine_configs.ts";
import type { WaitOptions } from "../nodes/upgrade_wait.ts";
import { POLL_MS } from "../rollout/state.ts";

export interface NewMachine {
  readonly host: string;
  /** Where the machine is until it gets its configuration. Default: its address in the folder. */
  readonly currentAddress: string | undefined;
  /** Empty if the user has given none. */
  readonly fingerprint: string;
}

/** Parses `HOST[@ADDRESS][=FINGERPRINT]`. @throws {UsageError} */
export function parseNewMachine(text: string): NewMachine {
  const [target = "", fingerprint] = text.split(/=(.*)/);
  const [host = "", currentAddress] = target.split(/@(.*)/);
  if (fingerprint === "") throw new UsageError(`--new ${text}: the fingerprint is empty`);
  if (fingerprint?.includes("@") || isIP(fingerprint ?? "")) {
    throw new UsageError(`--new ${text}: expected HOST@ADDRESS or HOST@ADDRESS=FINGERPRINT`);
  }
  if (currentAddress !== undefined && hostOf(currentAddress) === "") {
    throw new UsageError(`--new ${text}: "${currentAddress}" is not a single machine's address`);
  }
  return { host, currentAddress, fingerprint: fingerprint ?? "" };
}

/**
 * Returns the current address of each machine that will move.
 *
 * @throws {UsageError} if two hosts would be the same machine
 */
export function currentAddresses(
  machines: readonly NewMachine[],
  entries: readonly FolderNode[],
): Map<string, string> {
  const hostAt = new Map<string, string>();
  const moving = new Map<string, string>();
  for (const { host, currentAddress } of machines) {
    const { address } = entries.find((entry) => entry.host === host)!;
    const current = currentAddress ?? address;
    const other = hostAt.get(current) ?? host;
    if (other !== host) throw new UsageError(`--new: ${other} and ${host} are both at ${current}`);
    hostAt.set(current, host);
    if (current !== address) moving.set(host, current);
  }
  return moving;
}

/**
 * Returns why a machine in maintenance mode must not move to its address in the folder.
 *
 * @param destination the result of calling that address
 */
export function moveFault(
  { host, address, ip }: FolderNode,
  config: MachineConfig,
  destination: NodeState,
): string | undefined {
  if (isOccupied(destination)) {
    return `another machine already responds at ${address}; choose an unused address in the ` +
      `cluster folder, or if that machine is ${host}, remove ${host} from --new`;
  }
  if (!ip || setsAddress(config, ip)) return undefined;
  return `its configuration does not set the static address ${ip}; add that address to ` +
    `machine.network.interfaces with a patch in node/${host}`;
}

/** A call that has failed with a status, or at a certificate, has also reached a machine. */
function isOccupied(state: NodeState): boolean {
  return state.answer !== undefined || isTalos(state) || state.status !== undefined ||
    isUntrusted(state);
}

function setsAddress(config: MachineConfig, ip: string): boolean {
  return staticIps(config).some((one) => canonicalIp(one) === canonicalIp(ip));
}

/**
 * Warns if a new machine may leave the address at which sync will wait for it. That isn't certain,
 * because the address can also come from NAT or from an interface that the configuration omits.
 */
export function addressWarnings({ host, ip }: FolderNode, config: MachineConfig): string[] {
  const [first] = staticIps(config);
  const usesDhcp = config.machine.network?.interfaces?.some(({ dhcp }) => dhcp);
  if (!ip || !first || usesDhcp || setsAddress(config, ip)) return [];
  return [
    `the configuration sets the address ${first}, but sync will wait for the machine at ${ip}; ` +
    `if the machine moves, set "ip: ${first}" in the cluster folder and use --new ${host}@${ip}`,
  ];
}

/**
 * Waits for a machine at its new address. The node there has to have a certificate of this cluster,
 * and the very configuration that the machine was sent.
 *
 * @throws {Error} if none responds in time, or if another node does
 */
export async function awaitMove(
  client: () => Client,
  { address, sentConfig }: { readonly address: string; readonly sentConfig: string },
  wait: WaitOptions,
): Promise<void> {
  const { timeoutMs: limitMs, signal, say } = wait;
  say(`waiting for the machine to respond at ${address}`);
  const { text } = await retry(() => readConfig(client()), { pauseMs: POLL_MS, limitMs, signal })
    .catch((error) => {
      signal.throwIfAborted();
      throw new Error(
        `the machine did not respond at ${address} within ${formatDuration(limitMs)}; check the ` +
          `address on its console: ${messageOf(error)}`,
      );
    });
  if (text === sentConfig) return;
  throw new Error(
    `the node at ${address} is not the machine that was just configured; two machines may now ` +
      "share that address, so check the new machine's console",
  );
}
