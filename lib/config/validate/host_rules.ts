/** Rules for the settings of Talos 1.x that a node has in part: host DNS, udev and modules. */
import { moduleName } from "$lib/kmod/mod.ts";
import { messageOf } from "$lib/text/mod.ts";
import { parseUdevRules } from "$lib/udev/mod.ts";
import { type Rule, violation } from "../finding.ts";
import { isControlPlane } from "../schema/document.ts";

export const NO_DNS_PROXY =
  "there is no DNS proxy, the node and CoreDNS ask the name servers directly";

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
        ? "ignored on a worker, which cannot list the Nodes; use machine.network.extraHostEntries"
        : "ignored without enabled: true",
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

/** Modules from outside of Linux, for which Talos has extensions. Its DRBD is version 9. */
const OUT_OF_TREE = /^(drbd|zfs|spl|nvidia|gasket|apex|hailo)(_|$)/;

const knownModules: Rule = {
  level: "warning",
  requirements: {},
  *check({ machine }, { modules }) {
    for (const [i, { name }] of (machine.kernel?.modules ?? []).entries()) {
      if (!modules || modules.has(moduleName(name))) continue;
      const remedy = OUT_OF_TREE.test(moduleName(name))
        ? "it cannot be added, because only modules that Debian has signed load, so remove it"
        : "remove it, or add it with an extension if Debian's kernel has it: no others load";
      yield violation(
        ["machine", "kernel", "modules", i, "name"],
        `no image of this system has the module "${name}"; ${remedy}`,
      );
    }
  },
};

export const HOST_RULES: readonly Rule[] = [hostDns, udevRules, knownModules];
