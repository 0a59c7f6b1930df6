/** Explains errors of etcd that do not name their cause. */
import type { LogStore, Service } from "$lib/service/mod.ts";
import { COPY_VAR, messageOf } from "$lib/text/mod.ts";
import { type ContainerHost, type NodeContainer, runContainer } from "../containers/containers.ts";
import { ETCD_PEER_PORT } from "./data.ts";

/** Log lines that show why etcd exits, each with a message for the user. Its last line does not name the cause. */
const CAUSES: readonly (readonly [RegExp, string])[] = [
  // etcd then logs the end of its connections, and exits with code 0.
  [
    /permanently removed from the cluster/,
    `the cluster has removed this member: to join again, ${COPY_VAR} and then erase /var with ` +
    '"talosctl reset --reboot --system-labels-to-wipe EPHEMERAL"',
  ],
  [
    /cannot fetch cluster info from peer urls/,
    `no other etcd member responds on port ${ETCD_PEER_PORT}: open it between the control planes, and ` +
    "check their clocks",
  ],
];

/** Like `runContainer`, but gives the reason if etcd exits because of the cluster. */
export function runMember(
  host: ContainerHost,
  logs: Pick<LogStore, "writer">,
  container: NodeContainer,
  runIn: typeof runContainer = runContainer,
): Service["run"] {
  return async (signal, report) => {
    let reason: string | undefined;
    const watched = {
      writer(id: string) {
        const write = logs.writer(id);
        return (line: string) => {
          reason ??= CAUSES.find(([pattern]) => pattern.test(line))?.[1];
          write(line);
        };
      },
    };
    try {
      await runIn(host, watched, container)(signal, report);
    } catch (cause) {
      if (reason === undefined || signal.aborted) throw cause;
      throw new Error(reason, { cause });
    }
  };
}

/** ID of the leader if there is none. */
const NO_LEADER = "0";

/** Adds the likely cause to the error of a read. `leader` is the leader's ID according to the local member. */
export function readFault(error: unknown, leader: string): Error {
  const reason = messageOf(error);
  const why = leader === NO_LEADER
    ? "more than half of the etcd members have to respond: start the other control planes, or " +
      'recover from a snapshot with "talosctl bootstrap --recover-from"'
    : 'the disks or the network of the control planes may be too slow: see "talosctl logs etcd"';
  return new Error(`${reason}; ${why}`, { cause: error });
}
