import assert from "node:assert/strict";
import { createClient, createRouterTransport } from "@connectrpc/connect";
import { AF, IFF, type Route, RT_TABLE, RTN, RTPROT } from "$lib/codec/mod.ts";
import { NetworkService } from "$proto/network/network_pb.ts";
import { networkApi } from "./network_api.ts";
import { eth, ETH0, nic, someSettings, testNetworkd } from "./testing.ts";

const ROUTE: Route = {
  family: AF.INET,
  destination: "0.0.0.0",
  prefix: 0,
  index: ETH0.index,
  metric: 1024,
  table: RT_TABLE.MAIN,
  protocol: RTPROT.DHCP,
  scope: 0,
  type: RTN.UNICAST,
  flags: 0,
};

Deno.test("networkApi() formats flags and addresses like Talos 0.9", async () => {
  const links = [
    nic(1, "lo", { flags: IFF.UP | IFF.LOOPBACK | IFF.LOWER_UP }),
    nic(2, "eth0", { flags: IFF.UP | IFF.BROADCAST | IFF.RUNNING | IFF.MULTICAST }),
    nic(3, "tun0", { flags: IFF.POINTOPOINT }),
  ];
  const routes = [
    { ...ROUTE, gateway: "10.5.0.1", source: "10.5.0.2" },
    { ...ROUTE, destination: "10.5.0.0", prefix: 24 },
    { ...ROUTE, family: AF.INET6, destination: "fe80::", prefix: 64 },
  ];
  const client = createClient(
    NetworkService,
    createRouterTransport(({ service }) => {
      service(NetworkService, networkApi(() => ({ links, addresses: [], routes, tunnels: [] })));
    }),
  );
  const { messages: [interfaces] } = await client.interfaces({});
  // The bits of Go's net.Flags: up 1, broadcast 2, loopback 4, point to point 8, multicast 16.
  assert.deepEqual(interfaces?.interfaces.map(({ flags }) => flags), [1 + 4, 1 + 2 + 16, 8]);
  const { messages: [table] } = await client.routes({});
  assert.deepEqual(
    table?.routes.map(({ destination, gateway, source }) => [destination, gateway, source]),
    [
      ["0.0.0.0/0", "10.5.0.1/32", "10.5.0.2/0"],
      ["10.5.0.0/24", "0.0.0.0/32", "0.0.0.0/0"],
      ["fe80::/64", "::/32", "::/0"],
    ],
  );
});

Deno.test("Networkd reports its host entry for the next boot only when the machine is configured", async () => {
  const silent = () => ({
    send() {},
    receive: () => new Promise<never>(() => {}),
    [Symbol.dispose]() {},
  });
  const reported: string[] = [];
  const networkd = testNetworkd({
    kernel: {
      read: () => ({ links: [ETH0], addresses: [], routes: [], tunnels: [] }),
      change() {},
    },
    arpPackets: silent,
    onStatus: ({ hostEntry }) => void reported.push(hostEntry),
  });
  const previousHostEntry = "10.0.0.2 talos-10-0-0-2";
  const some = { ...eth({ cidr: "10.0.0.2/24" }), previousHostEntry };
  networkd.configure(someSettings({ ...some, configured: false }));
  networkd.configure(someSettings(some));
  await networkd.close();
  assert.deepEqual(reported, ["", previousHostEntry]);
});
