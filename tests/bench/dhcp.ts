/**
 * Measures the seconds from link-up until the link has its address, with networkd and dnsmasq in
 * network namespaces. The baseline is busybox's udhcpc with the same server and the same time for
 * address conflict detection.
 *
 * ```sh
 * deno run -A tests/bench/dhcp.ts [rounds]
 * ```
 *
 * @module
 */
import { join } from "node:path";
import { Background, Cable, until } from "../../cmd/networkd/testing/namespaces.ts";
import { fetchBusybox } from "./_busybox.ts";
import { print } from "./_process.ts";

const ADDRESS = "10.5.0.50/24";
const RANGE = "--dhcp-range=10.5.0.50,10.5.0.50,255.255.255.0,2m";
const SETTINGS = { cmdline: "", network: { interfaces: [{ interface: "eth0", dhcp: true }] } };
/** Duration of networkd's address conflict detection. */
const CHECK_MS = 300;
/** Script that udhcpc calls with the lease. */
const SCRIPT = `#!/bin/sh
[ "$1" = bound ] && ip address add "$ip/$mask" dev "$interface"
`;

/**
 * Connects the link and returns the seconds until the node has an address. Awaits `ready` before
 * and calls `connected` after.
 */
async function secondsToAddress(
  { ready, connected }: {
    ready(cable: Cable): Promise<void>;
    connected(cable: Cable): AsyncDisposable;
  },
): Promise<number> {
  await using cable = await Cable.create();
  await cable.ipServer("link", "set", "srv0", "down");
  await cable.dnsmasq(RANGE);
  await ready(cable);
  await cable.ipServer("link", "set", "srv0", "up");
  const began = performance.now();
  await using _ = connected(cable);
  await until(async () => (await cable.addresses()).includes(ADDRESS));
  return (performance.now() - began) / 1_000;
}

const networkd = () =>
  secondsToAddress({
    async ready(cable) {
      const process = await cable.networkd(SETTINGS);
      await until(async () => (await cable.ipNode("link", "show", "eth0")).includes("UP"));
      await until(() => process.isReady());
    },
    connected: () => ({ [Symbol.asyncDispose]: () => Promise.resolve() }),
  });

const udhcpc = (busybox: string, script: string) =>
  secondsToAddress({
    ready: async (cable) => void await cable.ipNode("link", "set", "eth0", "up"),
    connected(cable) {
      const process = new Background("ip", [
        ...["netns", "exec", cable.node, busybox, "udhcpc"],
        ...["-f", `-a${CHECK_MS}`, "-i", "eth0", "-s", script],
      ]);
      return { [Symbol.asyncDispose]: async () => void await process.end() };
    },
  });

async function median(rounds: number, once: () => Promise<number>): Promise<number> {
  const times: number[] = [];
  for (let i = 0; i < rounds; i++) times.push(await once());
  return Math.round(times.toSorted((a, b) => a - b)[rounds >> 1]! * 100) / 100;
}

const rounds = Number(Deno.args[0] ?? 5);
const directory = await Deno.makeTempDir({ prefix: "bench-dhcp-" });
try {
  const busybox = await fetchBusybox(directory);
  const script = join(directory, "bound");
  await Deno.writeTextFile(script, SCRIPT, { mode: 0o755 });
  const baseline = await median(rounds, () => udhcpc(busybox, script));
  const ours = await median(rounds, networkd);
  print({
    case: "from link up to an address",
    rounds,
    seconds: ours,
    baseline: { name: `udhcpc -a${CHECK_MS}`, seconds: baseline },
    ratio: Math.round(ours / baseline * 100) / 100,
  });
} finally {
  await Deno.remove(directory, { recursive: true });
}
