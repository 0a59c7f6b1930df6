import type { InterfacePlan } from "./interface_plan.ts";

/** Gives a link its earlier MTU back when the configuration no longer sets one. */
export class OriginalMtus {
  /** The original MTUs by link index. */
  readonly #mtus = new Map<number, number>();

  /** Returns the plans with the MTUs to restore. */
  plan(interfaces: readonly InterfacePlan[]): InterfacePlan[] {
    return interfaces.map((plan) => {
      const { index, mtu: present } = plan.link;
      const mtu = this.#mtus.get(index) ?? present;
      if (plan.mtu === undefined && mtu === present) {
        this.#mtus.delete(index);
        return plan;
      }
      this.#mtus.set(index, mtu);
      return { ...plan, mtu: plan.mtu ?? mtu };
    });
  }
}
