/** Chooses the faults of each round from a seed. */
import { Random } from "../api/fuzz_random.ts";

/** What happens to a node. */
export type Action =
  | { readonly kind: "kill" | "disconnect"; readonly seconds: number }
  | { readonly kind: "reboot"; readonly force: boolean }
  | { readonly kind: "reset"; readonly graceful: boolean; readonly keepsState: boolean };

/** `delay` is in seconds, after the start of the round or the previous fault of the same node. */
export type Fault = Action & { readonly node: number; readonly delay: number };

const KINDS = ["kill", "disconnect", "reboot", "reset"] as const;

/**
 * Returns the faults of a round, which overlap. Only the first can be a reset. Each group of four
 * rounds begins once with each kind, so that short runs have all of them.
 *
 * @param nodes the number of nodes; node 0 has the type `init`
 */
export function planRound(seed: number, round: number, nodes: number): Fault[] {
  const random = new Random(seed, round);
  const shift = new Random(~seed, Math.floor(round / KINDS.length)).int(0, KINDS.length);
  const kind = KINDS[(round + shift) % KINDS.length]!;
  const first = { ...action(random, kind), node: random.int(0, nodes), delay: 0 };
  // A blank node of type init starts a cluster if it reaches no other. That is its purpose.
  if (first.kind === "reset" && first.node === 0 && !first.keepsState) return [first];
  if (first.kind === "kill" && random.next() < 0.25) {
    return Array.from(
      { length: nodes },
      (_, node) => ({ ...action(random, kind), node, delay: 0 }),
    );
  }
  const more = Array.from({ length: random.int(0, 3) }, () => ({
    ...action(random, random.pick(["kill", "disconnect", "reboot"])),
    node: random.int(0, nodes),
    delay: random.int(0, 20),
  }));
  return [first, ...more];
}

function action(random: Random, kind: Action["kind"]): Action {
  const toss = () => random.next() < 0.5;
  if (kind === "reboot") return { kind, force: toss() };
  if (kind === "reset") return { kind, graceful: toss(), keepsState: toss() };
  // Kubernetes notices the loss of a node after 50 seconds.
  return { kind, seconds: random.next() < 0.2 ? random.int(50, 80) : random.int(1, 25) };
}

/** Returns text such as `kill for 5 s`. */
export function describe(action: Action): string {
  if (action.kind === "reboot") return action.force ? "reboot with force" : "reboot";
  if (action.kind !== "reset") return `${action.kind} for ${action.seconds} s`;
  const erased = action.keepsState ? "/var" : "/var and STATE";
  return `${action.graceful ? "graceful " : ""}reset of ${erased}`;
}
