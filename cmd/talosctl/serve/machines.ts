/** Decides which machines may boot, and follows each from its first request to its installation. */
import type { FolderNode } from "../folder/mod.ts";

/**
 * What a node says about itself. Only a node in maintenance mode tells its hardware to a client
 * without a certificate.
 */
export type Answer = "configured" | { readonly macs: string[]; readonly disks: string[] };

/**
 * The hardware addresses that the user has named, each with its node in the folder. The addresses
 * from `--mac` have no node.
 */
export type Named = ReadonlyMap<string, Pick<FolderNode, "host" | "ip" | "address"> | undefined>;

type State =
  | "ignored"
  | "offered"
  | "loading"
  | "booting"
  | "waiting"
  | "installing"
  | "configured";

interface Machine {
  readonly mac: string;
  address?: string;
  /** The hardware addresses of all the machine's network cards. */
  cards?: readonly string[];
  state?: State;
  sinceMs: number;
  /** The lines that were printed in this state. */
  shown: Set<string>;
}

/**
 * Maximum number of unconfirmed machines to remember, so that forged requests cannot fill the
 * memory.
 */
const MAX_MACHINES = 500;

/** For each state: the minutes after which a machine counts as stuck, and the advice to print. */
const STUCK: Partial<Record<State, readonly [number, string]>> = {
  offered: [
    2,
    "check that Secure Boot is off, that your DHCP server gives the machine an address but no " +
    "boot file, and that this computer's firewall allows the ports listed above",
  ],
  loading: [2, "check the machine's console"],
  booting: [
    5,
    "check the machine's console, and that this computer can reach it on TCP port 50000",
  ],
};

export class Machines {
  readonly #all = new Map<string, Machine>();

  constructor(
    public named: Named,
    private readonly any: boolean,
    private readonly print: (...row: string[]) => void,
    private readonly now = () => performance.now(),
  ) {}

  isNamed(mac: string): boolean {
    return this.any || this.named.has(mac);
  }

  /**
   * Returns whether to answer the boot request of a machine. Firmware that gets no answer tries its
   * next boot device.
   */
  admits(mac: string): boolean {
    const installed = this.#all.values().find((one) =>
      (one.state === "installing" || one.state === "configured") &&
      (one.mac === mac || one.cards?.includes(mac))
    );
    if (installed) {
      const detail = "boot request ignored so that the machine boots from disk; " +
        "if the disk is empty, restart this command";
      this.show(installed.mac, installed.state!, detail);
    } else if (!this.isNamed(mac)) {
      this.show(
        mac,
        "ignored",
        "unknown MAC address; to boot this machine, add the address to data.macAddr or --mac",
      );
    }
    return !installed && this.isNamed(mac);
  }

  /** Records the IP address of a known machine. Linux can get another one than the firmware did. */
  locate(mac: string, address: string | undefined): void {
    if (address && this.#all.has(mac)) this.#get(mac).address = address;
  }

  /**
   * Marks the machine at `address` as installing, because it pulls the installer. That is the only
   * sign of it, since a new worker has no API before its reboot.
   */
  pullsInstaller(address: string): void {
    for (const machine of this.#all.values()) {
      const runs = machine.state === "booting" || machine.state === "waiting";
      if (runs && this.#addresses(machine).includes(address)) this.show(machine.mac, "installing");
    }
  }

  /** Sets the state of a machine and prints it, unless the same line was already printed. */
  show(mac: string, state: State, detail = ""): void {
    const machine = this.#get(mac);
    if (machine.state !== state) {
      Object.assign(machine, { state, sinceMs: this.now(), shown: new Set() });
    }
    if (machine.shown.has(detail)) return;
    machine.shown.add(detail);
    this.print(mac, this.named.get(mac)?.host ?? "-", machine.address ?? "-", state, detail);
  }

  /**
   * Contacts, once, each named machine that is not known to be configured, and updates its state.
   */
  async poll(ask: (address: string) => Promise<Answer>): Promise<void> {
    for (const mac of this.named.keys()) this.#get(mac);
    const open = this.#all.values().filter(({ mac, state }) =>
      this.isNamed(mac) && state !== "configured"
    );
    await Promise.all(open.map(async (machine) => {
      const { mac, state, sinceMs } = machine;
      for (const address of this.#addresses(machine)) {
        const answer = await ask(address).catch(() => undefined);
        if (machine.state !== state) return;
        if (answer === "configured" || state !== "installing" && answer?.macs.includes(mac)) {
          return this.#found(machine, address, answer);
        }
      }
      const [minutes = Infinity, remedy] = (state && STUCK[state]) ?? [];
      if (this.now() - sinceMs < minutes * 60_000) return;
      this.show(mac, state!, `no progress for ${minutes} minutes: ${remedy}`);
    }));
  }

  #found(machine: Machine, address: string, answer: Answer): void {
    const { mac, state } = machine;
    machine.address = address;
    if (answer === "configured") {
      const more = state === "booting"
        ? "; if it is already installed, restart it so that it boots from disk"
        : "";
      return this.show(mac, "configured", `the node at ${address} is already configured${more}`);
    }
    machine.cards = answer.macs;
    const { host, ip = address } = this.named.get(mac) ?? {};
    const next = !host
      ? ""
      : ip === address
      ? `; run "talosctl sync --new ${host}"`
      : `; the machine is at ${address}, but topf.yaml lists ${ip}: correct the ip, or if a patch ` +
        `sets that static address, run "talosctl sync --new ${host}@${address}"`;
    this.show(mac, "waiting", `${answer.disks.join(", ") || "no disks found"}${next}`);
  }

  #addresses({ mac, address }: Machine): string[] {
    return [...new Set([address, this.named.get(mac)?.address])].filter((one) => one !== undefined);
  }

  #get(mac: string): Machine {
    if (!this.#all.has(mac)) {
      const unconfirmed = [...this.#all.values()].filter((one) =>
        !one.cards && !this.named.has(one.mac)
      );
      if (unconfirmed.length >= MAX_MACHINES) this.#all.delete(unconfirmed[0]!.mac);
      this.#all.set(mac, { mac, sinceMs: 0, shown: new Set() });
    }
    return this.#all.get(mac)!;
  }
}
