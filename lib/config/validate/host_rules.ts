/** Rules for the settings of Talos 1.x that a node has in part: host DNS and udev. */
import { messageOf } from "$lib/text/mod.ts";
import { parseUdevRules } from "$lib/udev/mod.ts";
import { type Rule, violation } from "../finding.ts";
import { isControlPlane } from "../schema/document.ts";

export const NO_DNS_PROXY =
  "the node has no DNS proxy, so both the node and CoreDNS query the DNS servers directly";

const hostDns: Rule = {
  level: "warning",
  requirements: {},
  *check(config) {
    const { enabled, resolveMemberNames } = config.machine.features?.hostDNS ?? {};
    const path = ["machine", "features", "hostDNS"];
    if (enabled) {
      yield violation(
        path,
        NO_DNS_PROXY,
      );
    }
    if (!resolveMemberNames || enabled && isControlPlane(config)) return;
    yield violation(
      [...path, "resolveMemberNames"],
      enabled
        ? "ignored on a worker, because workers cannot list Nodes; use " +
          "machine.network.extraHostEntries"
        : "ignored unless hostDNS.enabled is true",
    );
  },
};

const udevRules: Rule = {
  level: "error",
  requirements: {},
  *check({ machine }) {
    for (const [i, rule] of (machine.udev?.rules ?? []).entries()) {
      try {
        parseUdevRules(rule);
      } catch (error) {
        yield violation(["machine", "udev", "rules", i], messageOf(error));
      }
    }
  },
};

export const HOST_RULES: readonly Rule[] = [hostDns, udevRules];
