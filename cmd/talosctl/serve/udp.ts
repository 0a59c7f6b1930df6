/** UDP sockets that survive bad packets and failed sends. */
import { createSocket, type Socket } from "node:dgram";
import { once } from "node:events";

/** Opens a socket. If it is `shared`, the port can be bound again, also by other programs. */
export async function bind(address: string, port: number, shared = false): Promise<Socket> {
  const socket = createSocket({ type: "udp4", reuseAddr: shared }).on("error", () => {});
  await once(socket.bind(port, address), "listening").catch((error) => {
    socket.close();
    throw error;
  });
  return socket;
}

export function send(socket: Socket, bytes: Uint8Array, port: number, to: string): Promise<void> {
  return new Promise((done, fail) => socket.send(bytes, port, to, (e) => e ? fail(e) : done()));
}
