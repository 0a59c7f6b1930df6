/** The step of `sync` that gives a running node its configuration. */
import { isControlPlane } from "$lib/config/mod.ts";
import {
  ApplyConfigurationRequest_Mode as Mode,
  MachineService,
} from "$proto/machine/machine_pb.ts";
import { nodeNameIn } from "../folder/node_names.ts";
import { awaitVerdict, type ChangeReference, followNode } from "../nodes/config_verdict.ts";
import { changeWarnings, ownAddresses, readConfig } from "../nodes/machine_configs.ts";
import type { NodeWork } from "./nodes.ts";

/** Sends the configuration, and waits for the node's verdict. @throws {TrialError} */
export async function configure(work: NodeWork): Promise<void> {
  const { nodes, node: { name, running, wanted, change, isPromoted }, note } = work;
  const { text } = await readConfig(nodes.client(name));
  if (text !== running!.text && text !== wanted!.text) {
    throw new Error("the configuration has changed since the plan was made; run the command again");
  }
  const request = {
    data: new TextEncoder().encode(wanted!.text),
    mode: Mode.AUTO,
    skipWorkloadCheck: work.skipWorkloadCheck,
  };
  const controlPlanesOnly = isControlPlane(wanted!.config) && !isPromoted;
  const [answer] = await nodes.changing(name)
    .unary(MachineService.method.applyConfiguration, request, { controlPlanesOnly });
  const unseen = changeWarnings(answer!.message).filter((line) => !change?.warnings.includes(line));
  for (const line of unseen) note(line);
  const newAddress = await followTrial(work, answer!.node, answer!.message);
  nodes.nodeNames.set(name, nodeNameIn(wanted!.config));
  if (newAddress === undefined) return;
  nodes.moved.set(name, newAddress);
  note(`the node has a new address; set "ip: ${newAddress}" in ${nodes.folder.path}`);
}

/**
 * Waits for the verdict, also at the addresses that the change gives the node. Returns the address
 * at which the node has answered, if that is a new one.
 */
async function followTrial(
  { nodes, node: { entry, wanted }, wait }: NodeWork,
  endpoint: string,
  reference: ChangeReference,
): Promise<string | undefined> {
  // Calls that name a node go through the control planes. The others go to the node itself.
  const separateClient = (named: readonly string[], direct = nodes.endpoint(entry!)) =>
    Promise.resolve(nodes.separate(named, named.length > 0 ? undefined : direct));
  const addresses = await ownAddresses(wanted!.text);
  let newAddress: string | undefined;
  const read = followNode({ separateClient }, {
    node: endpoint,
    named: false,
    reference,
    say: wait.say,
    addresses: addresses.includes(entry!.address) ? [] : addresses,
    onAnswer: (address) => newAddress = address,
  });
  const isKept = await awaitVerdict(reference, read, wait);
  const hadTrial = reference.change !== 0;
  if (hadTrial && !isKept) throw new Error("another client changed the node during this step");
  return newAddress;
}
