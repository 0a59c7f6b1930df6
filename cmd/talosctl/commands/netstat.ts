import { flag } from "$lib/cli/mod.ts";
import {
  type ConnectRecord,
  ConnectRecord_State,
  MachineService,
  NetstatRequest_Filter as Filter,
} from "$proto/machine/machine_pb.ts";
import { nodeRows } from "../output/format.ts";
import { type Session, tableCommand } from "../session.ts";

const HEADER = [
  "NODE",
  "PROTO",
  "RECV-Q",
  "SEND-Q",
  "LOCAL",
  "REMOTE",
  "STATE",
  "PROGRAM",
  "NETNS",
];

export const netstatCommand = tableCommand({
  flags: {
    all: flag.boolean("show listening and connected sockets (default: connected)", { short: "a" }),
    listening: flag.boolean("show only listening sockets", { short: "l" }),
    programs: flag.boolean("show the process of each socket", { short: "p" }),
    pods: flag.boolean("also show the sockets of pods", { short: "k" }),
    tcp: flag.boolean("show only TCP", { short: "t" }),
    udp: flag.boolean("show only UDP", { short: "u" }),
  },
  async run(flags, session: Session) {
    const [tcp, udp] = [flags.tcp || !flags.udp, flags.udp || !flags.tcp];
    const answers = await (await session.client()).unary(MachineService.method.netstat, {
      filter: flags.all ? Filter.ALL : flags.listening ? Filter.LISTENING : Filter.CONNECTED,
      feature: { pid: flags.programs },
      l4proto: { tcp, tcp6: tcp, udp, udp6: udp },
      netns: { hostnetwork: true, allnetns: flags.pods },
    });
    session.out.table([
      HEADER,
      ...nodeRows(answers, ({ connectrecord }) => connectrecord.map(row)),
    ]);
  },
});

function row(record: ConnectRecord): string[] {
  const { l4proto, process } = record;
  return [
    l4proto,
    String(record.rxqueue),
    String(record.txqueue),
    endpoint(record.localip, record.localport),
    endpoint(record.remoteip, record.remoteport),
    l4proto.startsWith("tcp") ? ConnectRecord_State[record.state] ?? "" : "-",
    process?.pid ? `${process.pid}/${process.name}` : "-",
    record.netns || "host",
  ];
}

function endpoint(address: string, port: number): string {
  return `${address.includes(":") ? `[${address}]` : address}:${port || "*"}`;
}
