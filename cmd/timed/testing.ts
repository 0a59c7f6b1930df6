import { createSocket, type Socket } from "node:dgram";
import { unixNsToNtp } from "$lib/codec/testing.ts";

export interface ResponderOptions {
  /** How far its clock is ahead of this machine's, in milliseconds. */
  readonly aheadMs?: number;
  /** Changes a response before it is sent. Returns undefined to send nothing. */
  readonly alter?: (answer: Uint8Array) => Uint8Array | undefined;
  /** The address to listen on. Default: 127.0.0.1 with a random port. */
  readonly hostname?: string;
  readonly port?: number;
}

/** An SNTP server on loopback that counts requests. */
export class Responder implements AsyncDisposable {
  requests = 0;
  private constructor(readonly socket: Socket, readonly port: number) {}

  static async start(options: ResponderOptions = {}): Promise<Responder> {
    const { aheadMs = 0, alter = (answer) => answer, hostname = "127.0.0.1", port = 0 } = options;
    const socket = createSocket("udp4");
    await new Promise<void>((resolve) => socket.bind(port, hostname, resolve));
    const responder = new Responder(socket, socket.address().port);
    const nowNtp = () =>
      unixNsToNtp(
        BigInt(Math.round((performance.timeOrigin + performance.now() + aheadMs) * 1e3)) * 1_000n,
      );
    socket.on("message", (request, from) => {
      responder.requests++;
      const answer = new Uint8Array(48);
      const view = new DataView(answer.buffer);
      answer.set([0x24, 2, 6, 0xe9]);
      answer.set(request.subarray(40, 48), 24);
      view.setBigUint64(32, nowNtp());
      view.setBigUint64(40, nowNtp());
      const bytes = alter(answer);
      if (bytes) socket.send(bytes, from.port, from.address);
    });
    return responder;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await new Promise<void>((resolve) => this.socket.close(() => resolve()));
  }
}
