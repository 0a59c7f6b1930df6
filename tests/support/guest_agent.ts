/** The channel from a test to the guest agent of its machine. */
import { EVENT_MS } from "./node.ts";

/** Returns the arguments of QEMU for a channel whose other end is the Unix socket `path`. */
export function agentArguments(path: string): string[] {
  return [
    ...["-chardev", `socket,id=agent,path=${path},server=on,wait=off`],
    ...["-device", "virtio-serial-pci"],
    ...["-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"],
  ];
}

/** Sends a command to the guest agent. Returns the line of its response. */
export async function askAgent(path: string, execute: string, args?: object): Promise<string> {
  using socket = await Deno.connect({ transport: "unix", path });
  await socket.write(new TextEncoder().encode(JSON.stringify({ execute, arguments: args }) + "\n"));
  const timer = setTimeout(() => socket.close(), EVENT_MS / 2);
  let line = "";
  try {
    for await (const chunk of socket.readable) {
      if ((line += new TextDecoder().decode(chunk)).endsWith("\n")) break;
    }
  } finally {
    clearTimeout(timer);
  }
  return line;
}
