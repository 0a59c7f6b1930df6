import { flag, UsageError } from "$lib/cli/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { keepPrevious, SECRET, writeAll } from "../files.ts";
import { command, type Session } from "../session.ts";

export const pcapCommand = command({
  description: `Capture network traffic in pcap format

Runs until you press Ctrl-C or --duration has passed. Without a filter, the capture includes its own
traffic to talosctl. The os:admin role captures whole packets; os:operator only gets their headers.

An existing file is renamed to FILE.previous-1. The last three such files are kept.

Examples:
  talosctl pcap -i eth0 -o - --bpf-filter "$(tcpdump -dd -y EN10MB 'port 53')" | tcpdump -r -`,
  flags: {
    interface: flag.string("network interface to capture on", { short: "i", fallback: "eth0" }),
    output: flag.string("pcap file to write, or - for stdout", { short: "o" }),
    promiscuous: flag.boolean("also capture packets addressed to other hosts"),
    bpfFilter: flag.string("compiled packet filter, as printed by 'tcpdump -dd'"),
    duration: flag.duration("stop capturing after this long"),
  },
  async run({ interface: name, output, promiscuous, bpfFilter, duration }, session: Session) {
    if (output === "") {
      throw new UsageError("--output is required: specify a file, or - for stdout");
    }
    const request = { interface: name, promiscuous, bpfFilter: parseFilter(bpfFilter) };
    const client = await session.oneNodeClient("pcap");
    const over = new AbortController();
    const timed = client.withSignal(over.signal);
    await using stack = new AsyncDisposableStack();
    stack.defer(() => void client.failures.push(...timed.failures));
    let write: ((bytes: Uint8Array) => void | Promise<void>) | undefined;
    /** Called for the first message, so that a refused call keeps an existing file. */
    const start = async () => {
      if (duration > 0) stack.adopt(setTimeout(() => over.abort(), duration), clearTimeout);
      if (output === "-") return (bytes: Uint8Array) => session.out.write(bytes);
      await keepPrevious(output);
      const options = { write: true, create: true, truncate: true, mode: SECRET };
      const file = stack.use(await Deno.open(output, options));
      return (bytes: Uint8Array) => writeAll(file, bytes);
    };
    try {
      const stream = timed.stream(MachineService.method.packetCapture, request, { follow: true });
      for await (const { message } of stream) await (write ??= await start())(message.bytes);
    } catch (error) {
      if (!over.signal.aborted) throw error;
    }
  },
});

/** Parses lines such as `{ 0x28, 0, 0, 0x0000000c },`. */
function parseFilter(text: string): { op: number; jt: number; jf: number; k: number }[] {
  return text.split("\n").filter((line) => line.trim() !== "").map((line) => {
    const numbers = /^\s*\{(.*)\},?\s*$/.exec(line)?.[1]?.split(",").map(Number) ?? [];
    const [op = 0, jt = 0, jf = 0, k = 0] = numbers;
    if (numbers.length === 4 && numbers.every((one) => one === one >>> 0)) return { op, jt, jf, k };
    throw new UsageError(`Cannot parse --bpf-filter: "${line}" is not valid "tcpdump -dd" output`);
  });
}
