/** The rows of tests/cluster/live_fields.ts that need a clock and a kernel of their own. */
import { createSecrets, parseConfig } from "$lib/config/mod.ts";
import { changeAndUndo } from "../cluster/live_changes.ts";
import { liveFields, type Probe } from "../cluster/live_fields.ts";
import { bootTest } from "../support/boot_test_case.ts";
import { BOOTED } from "../support/disk_node.ts";
import { BOOT_MS, EVENT_MS, startNode } from "../support/node.ts";
import { Talosctl } from "../support/talosctl.ts";

bootTest(
  "a machine applies and undoes its time settings and sysctls without a reboot",
  async () => {
    let text = "";
    await using node = await startNode({ config: (yaml) => text = yaml });
    await node.ready();
    await node.vm.until(BOOTED, BOOT_MS);
    await using user = await Talosctl.administrator(node);
    const base = parseConfig(text).config!;
    const next = await createSecrets({ now: new Date() });
    const probe: Partial<Probe> = {
      talosctl: (...args) => user.print(args),
      read: (path) => user.print(["read", path]),
      console: () => node.vm.console(),
    };
    await changeAndUndo(probe as Probe, {
      base,
      rows: liveFields(base, { next, other: next, server: "" }).filter(({ on }) =>
        on === "machine"
      ),
      apply: async (text) =>
        await user.print(["apply-config", "-f", await user.file("next", text)]),
      limitMs: EVENT_MS,
    });
  },
  { size: "long" },
);
