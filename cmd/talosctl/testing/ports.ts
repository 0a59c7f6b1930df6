/** Published ports and firewalls for the tests of rollouts. */
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import type { MachineConfig } from "$lib/config/mod.ts";
import { type PublishedPort, PublishedPortSchema } from "$proto/cluster/cluster_pb.ts";

type PortFields = Omit<MessageInitShape<typeof PublishedPortSchema>, "$typeName">;

/** Returns the node port 30080 of the Service `shop/web`, which has a ready pod. */
export function testPort(more: PortFields = {}): PublishedPort {
  const web = { owner: "Service shop/web", namespace: "shop", protocol: "tcp", port: 30080 };
  return create(PublishedPortSchema, { ...web, revision: "1", ready: true, ...more });
}

/**
 * Returns a configuration with a firewall.
 *
 * @param rules each is a TCP port and its subnets, such as `80 10.0.0.0/8-10.1.0.0/16`. A subnet
 * after a hyphen is an exception.
 */
export function withFirewall(ingress: "accept" | "block", ...rules: string[]): MachineConfig {
  const parsed = rules.map((rule) => {
    const [port, ...subnets] = rule.split(" ");
    const sources = subnets.map((text) => text.split("-"));
    return {
      portSelector: { protocol: "tcp", ports: [port] },
      ingress: sources.map(([subnet, except]) => ({ subnet, except })),
    };
  });
  const machine = { type: "worker", network: { firewall: { ingress, rules: parsed } } };
  return { machine, cluster: {} } as unknown as MachineConfig;
}
