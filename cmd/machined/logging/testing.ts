/** rsyslog as a log server for tests. */
import { join } from "node:path";
import { freePort } from "$lib/etcd/testing.ts";
import { testProgram } from "$lib/files/test_programs.ts";
import type { Message } from "./messages.ts";

export const RSYSLOGD = testProgram("rsyslogd");

/** Writes what it receives over TCP and UDP on loopback to a file. It runs after `start`. */
export class LogServer implements AsyncDisposable {
  readonly port = freePort();
  readonly #directory = Deno.makeTempDirSync({ prefix: "rsyslog-" });
  #process: Deno.ChildProcess | undefined;

  /** @param wrapper a command that executes rsyslog, such as `nsenter` */
  start(address = "127.0.0.1", wrapper: readonly string[] = []): void {
    const path = join(this.#directory, "rsyslog.conf");
    Deno.writeTextFileSync(
      path,
      `global(maxMessageSize="64k")
      module(load="imtcp")
      module(load="imudp")
      input(type="imtcp" address="${address}" port="${this.port}")
      input(type="imudp" address="${address}" port="${this.port}")
      template(name="raw" type="string" string="%rawmsg%\\n")
      action(type="omfile" file="${this.#directory}/lines" template="raw")\n`,
    );
    const [program = "", ...args] = [...wrapper, RSYSLOGD, "-n", "-iNONE", "-f", path];
    this.#process = new Deno.Command(program, { args, stdout: "null" }).spawn();
  }

  /** Returns the messages so far. */
  messages(): Message[] {
    Deno.writeTextFileSync(join(this.#directory, "lines"), "", { append: true });
    return Deno.readTextFileSync(join(this.#directory, "lines")).split("\n").slice(0, -1)
      .filter((line) => line.startsWith("{")).map((line) => JSON.parse(line));
  }

  async stop(): Promise<void> {
    this.#process?.kill("SIGKILL");
    await this.#process?.status;
    this.#process = undefined;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stop();
    await Deno.remove(this.#directory, { recursive: true });
  }
}
