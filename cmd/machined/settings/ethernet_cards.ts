/** Changes the settings of network cards, and remembers the previous ones. */
import { isDeepStrictEqual } from "node:util";
import { SerialQueue } from "$lib/clock/mod.ts";
import { type CardGroup, cardNumber, type CardValues, type EthtoolClient } from "$lib/codec/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/** The configured values of one group of a card. */
export interface CardPlan {
  /** The name of the card in the configuration. */
  readonly name: string;
  /** A card that is attached again has a new index, and the values of its driver. */
  readonly index: number;
  readonly group: CardGroup;
  /** For wake on LAN, the modes to turn on. All others are turned off. */
  readonly values: Readonly<Record<string, number | boolean>>;
}

/** The changes to one group of a card. */
interface History {
  plan: CardPlan;
  /** The values before the first change of each. */
  readonly originals: Map<string, number>;
  /** How often `plan` may still be written. */
  attemptsLeft: number;
  /** Why the last write has failed. */
  failure: string | undefined;
}

export type Ethtool = Pick<EthtoolClient, "read" | "write">;

/** Many drivers reset the link for each attempt, so a refused plan is not tried forever. */
const MAX_ATTEMPTS = 3;

export class EthernetCards {
  readonly #histories = new Map<string, History>();
  readonly #queue = new SerialQueue();

  constructor(readonly ethtool: Ethtool, readonly log: (line: string) => void) {}

  /** Returns why a card cannot have the values of a plan. Changes nothing. */
  check(plan: CardPlan): Promise<string[]> {
    return this.#queue.run(async () => {
      const present = await this.ethtool.read(plan.index, plan.group);
      return sortValues(plan, present).faults;
    });
  }

  /** Sets the values that the card takes, and returns why it lacks the others. */
  apply(plan: CardPlan): Promise<string[]> {
    return this.#queue.run(() => this.#apply(plan).catch((error) => [messageOf(error)]));
  }

  /** Restores the groups that have none of these plans. */
  async restoreOthers(plans: readonly CardPlan[]): Promise<void> {
    const kept = new Set(plans.map(planKey));
    for (const [key, history] of this.#histories) {
      if (kept.has(key)) continue;
      this.#histories.delete(key);
      const { plan, originals } = history;
      // A failure is not a problem, because no change of the configuration could end it.
      await this.#queue.run(() => this.#write(plan, originals)).catch((error) =>
        this.log(
          `${plan.name} keeps its current settings until the next reboot: ${messageOf(error)}`,
        )
      );
    }
  }

  async #apply(plan: CardPlan): Promise<string[]> {
    const history = this.#historyFor(plan);
    const present = await this.ethtool.read(plan.index, plan.group);
    const { accepted, faults } = sortValues(plan, present);
    if (history.attemptsLeft > 0) {
      for (const [name, { requested }] of present) {
        if (accepted.has(name) && !history.originals.has(name)) {
          history.originals.set(name, requested);
        }
      }
      await this.#attempt(history, accepted);
    }
    if (history.failure !== undefined) return [...faults, history.failure];
    // Drivers round the sizes of rings, so only features have to be exactly as requested.
    if (plan.group !== "features") return faults;
    const features = await this.ethtool.read(plan.index, plan.group);
    const inactive = [...accepted].filter(([name, value]) => features.get(name)?.active !== value);
    return [...faults, ...inactive.map(([name, value]) => dependencyFault(name, value))];
  }

  #historyFor(plan: CardPlan): History {
    const known = this.#histories.get(planKey(plan));
    if (known && isDeepStrictEqual(known.plan, plan)) return known;
    const originals = known?.originals ?? new Map();
    const history = { plan, originals, attemptsLeft: MAX_ATTEMPTS, failure: undefined };
    this.#histories.set(planKey(plan), history);
    return history;
  }

  /** Writes the accepted values, and the originals of all others that were changed before. */
  async #attempt(history: History, accepted: ReadonlyMap<string, number>): Promise<void> {
    const { plan, originals } = history;
    try {
      await this.#write(plan, new Map([...originals, ...accepted]));
    } catch (error) {
      history.attemptsLeft--;
      history.failure = messageOf(error);
      return;
    }
    history.attemptsLeft = 0;
    history.failure = undefined;
    for (const name of originals.keys()) if (!accepted.has(name)) originals.delete(name);
  }

  /** Writes the values that differ, and logs what the card then reports. */
  async #write(plan: CardPlan, values: ReadonlyMap<string, number>): Promise<void> {
    const { index, group } = plan;
    const before = await this.ethtool.read(index, group);
    const changes = [...values].filter(([name, value]) => before.get(name)?.requested !== value);
    if (changes.length === 0) return;
    await this.ethtool.write(index, group, new Map(changes));
    const after = await this.ethtool.read(index, group);
    const text = (values: CardValues, name: string) => valueText(group, values.get(name)?.active);
    for (const [name] of changes) {
      this.log(
        `${plan.name}: changed ${group}.${name} from ${text(before, name)} to ${text(after, name)}`,
      );
    }
  }
}

function planKey({ index, group }: CardPlan): string {
  return `${index} ${group}`;
}

function valueText(group: CardGroup, value = 0): string {
  if (group === "rings" || group === "channels") return String(value);
  return value ? "on" : "off";
}

function dependencyFault(name: string, value: number): string {
  return `${name} cannot be turned ${
    value ? "on" : "off"
  } because it depends on another NIC setting`;
}

/** Separates the values that a card may take from those that it cannot. */
function sortValues(
  { group, values }: CardPlan,
  present: CardValues,
): { accepted: Map<string, number>; faults: string[] } {
  const accepted = new Map<string, number>();
  if (group === "wakeOnLan") { for (const mode of present.keys()) accepted.set(mode, 0); }
  const faults: string[] = [];
  const unknown: string[] = [];
  for (const [name, given] of Object.entries(values)) {
    const value = cardNumber(name, given);
    const known = present.get(name);
    if (!known) {
      unknown.push(name);
    } else if (known.isFixed && known.active !== value) {
      faults.push(`${name} is always ${valueText(group, known.active)} with this driver`);
    } else if (value > (known.max ?? Infinity)) {
      faults.push(`${name} is set to ${value}, but the NIC supports at most ${known.max}`);
    } else {
      accepted.set(name, value);
    }
  }
  if (unknown.length === 0) return { accepted, faults };
  const choices = [...present].filter(([, { isFixed }]) => !isFixed).map(([name]) => name);
  const others = choices.length > 0
    ? `available: ${choices.join(", ")}`
    : "it has no adjustable settings of this kind";
  return {
    accepted,
    faults: [
      ...faults,
      `the NIC does not support ${unknown.join(", ")}; ${others}`,
    ],
  };
}
