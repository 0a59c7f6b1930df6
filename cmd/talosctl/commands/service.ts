import { formatDuration, oneOf } from "$lib/cli/mod.ts";
import { MachineService, type ServiceInfo } from "$proto/machine/machine_pb.ts";
import type { Answer, Client } from "../client/client.ts";
import { agoMs, nodeRows } from "../output/format.ts";
import { type Session, tableCommand } from "../session.ts";
import { serviceIds } from "./_completion.ts";
import { healthWord, serviceRow } from "../output/services.ts";

const ACTIONS = ["start", "stop", "restart", "status"] as const;

export const serviceCommand = tableCommand({
  description: `List, inspect, start, stop or restart system services

Examples:
  talosctl services                  # list all services and their health
  talosctl service etcd              # show one service and its recent events
  talosctl service kubelet restart`,
  args: { usage: "[<id> [start|stop|restart|status]]", min: 0, max: 2 },
  async run(_flags, session: Session, [id, word = "status"]) {
    const action = oneOf("service action", word, ACTIONS);
    const client = action === "status" ? await session.client() : await session.changingClient();
    if (id === undefined) return await list(client, session);
    if (action === "status") return await status(client, session, id);
    await act(client, session, action, id);
    // A node cannot answer while apid restarts.
    if (action !== "stop" && id !== "apid") await warnOfObstacles(client, session, id);
  },
  async complete(session, args) {
    if (args.length > 0) return ACTIONS.map((value) => ({ value }));
    return await serviceIds(session);
  },
});

async function list(client: Client, session: Session): Promise<void> {
  const answers = await client.unary(MachineService.method.serviceList, {});
  const now = Date.now();
  const header = ["NODE", "SERVICE", "STATE", "HEALTH", "LAST CHANGE", "LAST EVENT"];
  const rows = nodeRows(answers, ({ services }) => services.map((s) => serviceRow(s, now)));
  session.out.table([header, ...rows.map((row) => row.map(session.out.withCluster))]);
}

async function status(client: Client, session: Session, id: string): Promise<void> {
  const answers = await client.unary(MachineService.method.serviceList, {});
  const now = Date.now();
  let found = 0;
  for (const { node, message } of answers) {
    for (const service of message.services.filter((s) => s.id === id)) {
      const rows = statusRows(service, now).map((row) => row.map(session.out.withCluster));
      session.out.record([["NODE", node], ...rows]);
      found++;
    }
  }
  if (found === 0 && client.failures.length === 0) {
    throw new Error(`none of the selected nodes has a service named "${id}"`);
  }
}

async function act(
  client: Client,
  session: Session,
  action: "start" | "stop" | "restart",
  id: string,
): Promise<void> {
  const { serviceStart, serviceStop, serviceRestart } = MachineService.method;
  const calls = {
    start: () => client.unary(serviceStart, { id }),
    stop: () => client.unary(serviceStop, { id }),
    restart: () => client.unary(serviceRestart, { id }),
  };
  const answers: Answer<{ readonly resp: string }>[] = await calls[action]();
  session.out.table([["NODE", "RESPONSE"], ...nodeRows(answers, ({ resp }) => [[resp]])]);
}

async function warnOfObstacles(client: Client, session: Session, service: string): Promise<void> {
  // Listing the services should not have to load the tables of problems.
  const { findObstacles } = await import("../nodes/obstacles.ts");
  const { diagnosisLines } = await import("../output/diagnosis.ts");
  const obstacles = await findObstacles(client, {
    service,
    mayRepair: ({ code, subject }) => subject === service && code !== "service.down",
    flags: session.selection.flags,
  });
  if (obstacles.causes.length === 0) return;
  session.out.note(`warning: ${service} cannot run until this problem is fixed:`);
  session.out.note(diagnosisLines(obstacles).join("\n"));
}

/** Returns the rows of `service <id>`, without the node. */
function statusRows(service: ServiceInfo, now: number): string[][] {
  const rows = [["ID", service.id], ["STATE", service.state], ["HEALTH", healthWord(service)]];
  if (service.health?.lastMessage) rows.push(["LAST HEALTH MESSAGE", service.health.lastMessage]);
  const events = (service.events?.events ?? []).toReversed();
  for (const [index, { state, msg, ts }] of events.entries()) {
    const text = `[${state}]: ${msg} (${formatDuration(agoMs(ts, now))} ago)`;
    rows.push([index === 0 ? "EVENTS" : "", text]);
  }
  return rows;
}
