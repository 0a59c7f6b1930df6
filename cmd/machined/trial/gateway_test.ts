import assert from "node:assert/strict";
import { tempDir } from "$lib/files/mod.ts";
import { reachesGateway } from "./gateway.ts";

Deno.test("reachesGateway() probes the default gateway only if the ARP table has no complete entry for it", async () => {
  await using directory = await tempDir("gateway-");
  const arp = (flags: string, device: string) =>
    Deno.writeTextFileSync(
      `${directory.path}/arp`,
      "IP address       HW type     Flags       HW address            Mask     Device\n" +
        `10.5.0.1         0x1         ${flags}         02:00:00:00:00:05     *        ${device}\n`,
    );
  const route = (...rows: string[]) =>
    Deno.writeTextFile(
      `${directory.path}/route`,
      ["Iface\tDestination\tGateway", ...rows, ""].join("\n"),
    );
  const sent: string[] = [];
  const check = (answer = () => {}) =>
    reachesGateway(directory.path, ({ device, address }) => {
      sent.push(`${device} ${address}`);
      answer();
    });
  arp("0x2", "eth0");
  await route("eth0\t0000050A\t00000000");
  assert.equal(await check(), false);
  await route("eth0\t0000050A\t00000000", "eth0\t00000000\t0100050A");
  assert.equal(await check(), true);
  await route("eth0\t0000000A\t0100050A");
  assert.equal(await check(), true, "without a default route, as for 10.0.0.0/8");
  await route("eth0\t0000000A\t0100050A", "eth0\t00000000\t0200050A");
  assert.equal(await reachesGateway(directory.path, () => {}), false, "only a further gateway");
  await route("eth0\t00000000\t0100050A");
  assert.deepEqual(sent, []);
  arp("0x2", "eth1");
  assert.equal(await check(), false);
  arp("0x0", "eth0");
  assert.equal(await check(() => arp("0x2", "eth0")), true);
  assert.deepEqual(sent, ["eth0 10.5.0.1", "eth0 10.5.0.1"]);
});
