import { type Interface, NetworkService, type Route } from "$proto/network/network_pb.ts";
import { nodeRows } from "../output/format.ts";
import { type Session, tableCommand } from "../session.ts";

export const interfacesCommand = tableCommand({
  async run(_flags, session: Session) {
    const client = await session.client();
    const answers = await client.unary(NetworkService.method.interfaces, {});
    const rows = nodeRows(answers, ({ interfaces }) => interfaces.flatMap(interfaceRows));
    session.out.table([["NODE", "INDEX", "NAME", "MAC", "MTU", "ADDRESS"], ...rows]);
  },
});

/** Returns one row per address, or one row if there is none. */
function interfaceRows(
  { index, name, hardwareaddr, mtu, ipaddress }: Interface,
): string[][] {
  const addresses = ipaddress.length > 0 ? ipaddress : [""];
  return addresses.map((address) => [String(index), name, hardwareaddr, String(mtu), address]);
}

export const routesCommand = tableCommand({
  async run(_flags, session: Session) {
    const client = await session.client();
    const answers = await client.unary(NetworkService.method.routes, {});
    const rows = nodeRows(
      answers,
      ({ routes }) =>
        routes.map((r) => [r.interface, r.destination, gatewayOf(r), String(r.metric)]),
    );
    session.out.table([["NODE", "INTERFACE", "DESTINATION", "GATEWAY", "METRIC"], ...rows]);
  },
});

/**
 * Returns the address of the gateway. Nodes add a prefix length, and send `0.0.0.0/32` or `::/32`
 * without a gateway.
 */
function gatewayOf({ gateway }: Route): string {
  const [address = ""] = gateway.split("/");
  return address === "0.0.0.0" || address === "::" ? "" : address;
}
