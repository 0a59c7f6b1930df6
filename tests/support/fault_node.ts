/**
 * A node of the fault image that stores its configuration on a STATE volume. Several test files use
 * it. Only the first one boots it; the others resume a copy.
 */
import { join } from "node:path";
import { lacksProgram } from "$ffi/testing.ts";
import { applyPatch } from "$lib/config/mod.ts";
import { blankDisk, makeStateDisk } from "./disks.ts";
import { BOOTED } from "./disk_node.ts";
import { bootTest, type Needs } from "./boot_test_case.ts";
import { faultMachine } from "./fault_image.ts";
import { FaultSerialPort } from "./fault_line.ts";
import { BOOT_MS, type Node, startNode } from "./node.ts";
import { findSaved, restoreDisks, saveNode } from "./saved_node.ts";
import { Talosctl } from "./talosctl.ts";

const VAR_BYTES = 512 << 20;
const KEY = "fault node";
/** Host name in the first configuration. */
export const FIRST_NAME = "from-url";
/** Files in the configuration: a new one, and one that appends to a file of the image. */
const FILES = [
  { op: "create", path: "/var/lib/agent/token", content: "agent's\n", permissions: 0o600 },
  { op: "append", path: "/etc/protocols", content: "mine 250 MINE\n", permissions: 0o644 },
];

const unless = lacksProgram("mkfs.xfs");

/** Declares a test that uses the fault node. */
export function faultTest(name: string, fn: () => Promise<void>, needs: Needs = {}): void {
  bootTest(name, fn, { ...needs, unless });
}

/** The node and its clients. */
export interface FaultNode extends AsyncDisposable {
  readonly node: Node;
  readonly user: Talosctl;
  readonly line: FaultSerialPort;
  /** Returns the configuration with another host name. */
  named(name: string): string;
}

/** Starts the node. Its files are in `directory`. */
export async function startFaultNode(directory: string): Promise<FaultNode> {
  const saved = await findSaved(KEY);
  const disks = ["state.img", "var.img"].map((name) => join(directory, name));
  const [state, ephemeral] = disks as [string, string];
  if (saved) await restoreDisks(saved, disks);
  else {
    await makeStateDisk(state);
    await blankDisk(ephemeral, VAR_BYTES);
  }
  const socket = join(directory, "fault.sock");
  await using started = new AsyncDisposableStack();
  // Serve the configuration only for the first boot. Later boots use the stored one.
  let isFirstBoot = saved === undefined;
  let config = "";
  const node = started.use(
    await startNode({
      ...await faultMachine(socket),
      saved,
      disks: [{ path: state, serial: "STATE" }, ephemeral],
      config: (yaml) =>
        config = applyPatch(yaml, [
          { op: "add", path: "/machine/files", value: FILES },
          { op: "add", path: "/machine/network", value: { hostname: `${FIRST_NAME}.kept.test` } },
        ]),
      // A slow machine may fetch it more than once.
      serve: () => isFirstBoot ? new Response(config) : new Response(null, { status: 410 }),
    }),
  );
  const line = started.use(await FaultSerialPort.open(socket));
  const user = started.use(await Talosctl.administrator(node));
  if (!saved) await node.vm.until(BOOTED, BOOT_MS);
  isFirstBoot = false;
  await node.ready();
  if (!saved) await saveNode(KEY, node, { disks });
  const all = started.move();
  return {
    node,
    user,
    line,
    named: (name) => node.identity.config.replace(`hostname: ${FIRST_NAME}.`, `hostname: ${name}.`),
    [Symbol.asyncDispose]: () => all.disposeAsync(),
  };
}
