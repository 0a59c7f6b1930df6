/** Sends commands to a fault image over its second serial port. */
import { createConnection, type Socket } from "node:net";
import { EVENT_MS, until } from "./node.ts";

/** Default timeout of a command. */
const ANSWER_MS = 180_000;

/**
 * A connected serial line. Commands have numbers, so that a late response is not mistaken for the
 * next one.
 */
export class FaultSerialPort implements Disposable {
  readonly #socket: Socket;
  readonly #waiting = new Map<string, (answer: string) => void>();
  #number = 0;
  #rest = "";

  /** Connects to the socket `path` once QEMU has created it. */
  static async open(path: string): Promise<FaultSerialPort> {
    await until(async () => void await Deno.stat(path), EVENT_MS);
    return new FaultSerialPort(path);
  }

  private constructor(path: string) {
    this.#socket = createConnection(path);
    this.#socket.setEncoding("utf8");
    this.#socket.on("error", () => {});
    this.#socket.on("data", (text: string) => {
      const lines = (this.#rest + text).split(/\r?\n/);
      this.#rest = lines.pop() ?? "";
      for (const line of lines) this.#receive(line);
    });
  }

  /** The terminal echoes commands, so responses have a prefix. */
  #receive(line: string): void {
    const [, number = "", answer = ""] = /^= (\d+) (.*)$/.exec(line) ?? [];
    this.#waiting.get(number)?.(answer);
  }

  /** Sends `command` without waiting for a response. */
  send(command: string): void {
    this.#socket.write(`${++this.#number} ${command}\n`);
  }

  /** Sends `command` and returns the response. */
  async ask(command: string, timeoutMs = ANSWER_MS): Promise<string> {
    const { promise, resolve, reject } = Promise.withResolvers<string>();
    const timer = setTimeout(
      () => reject(new Error(`Cannot run "${command}": no response in ${timeoutMs} ms`)),
      timeoutMs,
    );
    this.send(command);
    const number = String(this.#number);
    this.#waiting.set(number, resolve);
    try {
      return await promise;
    } finally {
      clearTimeout(timer);
      this.#waiting.delete(number);
    }
  }

  [Symbol.dispose](): void {
    this.#socket.destroy();
  }
}
