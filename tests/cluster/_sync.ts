/** Runs `plan` and `sync` for a cluster of containers, and kills them at random moments. */
import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { withoutImplicitFlags } from "../support/printed_commands.ts";
import { say } from "../support/served_images.ts";
import type { ContainerCluster } from "./containers.ts";

export class Operator {
  kills = 0;
  /** All that the commands have printed. */
  readonly log: string;
  /** Their directory for temporary files. */
  readonly temporary: string;

  constructor(readonly cluster: ContainerCluster) {
    this.log = join(cluster.user.home, "sync.log");
    this.temporary = Deno.makeTempDirSync({ dir: cluster.user.home });
  }

  /** Writes a file of the folder. Disposing of the result removes it. */
  write(name: string, content: string | object): Disposable {
    const path = join(this.cluster.folder, name);
    Deno.mkdirSync(dirname(path), { recursive: true });
    Deno.writeTextFileSync(path, typeof content === "string" ? content : JSON.stringify(content));
    return { [Symbol.dispose]: () => Deno.removeSync(path) };
  }

  /** @param killMs kills the command so long after it has printed `killAt`, by default its plan */
  async run(
    words: readonly string[],
    killMs?: number,
    killAt = /^1\. /m,
  ): Promise<{ code: number; text: string; stdout: string; verbatim: string }> {
    const [[program = "", ...args], env] = this.cluster.user.commandLine(words);
    const child = new Deno.Command(program, {
      args,
      env: { ...env, TMPDIR: this.temporary },
      cwd: this.cluster.folder,
      ...{ stdin: "null", stdout: "piped", stderr: "piped" } as const,
    }).spawn();
    const startMs = performance.now();
    const record = (part: string) => {
      const line = `${((performance.now() - startMs) / 1_000).toFixed(1)} s: ${part.trimEnd()}`;
      Deno.writeTextFileSync(this.log, `${line}\n`, { append: true });
      say(line);
    };
    record(`$ talosctl ${words.join(" ")}`);
    let text = "";
    let stdout = "";
    let timer: ReturnType<typeof setTimeout> | undefined;
    await Promise.all([child.stdout, child.stderr].map(async (stream) => {
      for await (const part of stream.pipeThrough(new TextDecoderStream())) {
        text += part;
        if (stream === child.stdout) stdout += part;
        record(part);
        if (killMs === undefined || !killAt.test(text)) continue;
        timer ??= setTimeout(() => child.kill("SIGKILL"), killMs);
      }
    }));
    clearTimeout(timer);
    const { code, signal } = await child.status;
    if (signal) this.kills++;
    record(signal ? `kill ${this.kills}` : `exit status ${code}`);
    const shortened = withoutImplicitFlags(words, { stdout, stderr: text });
    return { code, text: shortened.stderr, stdout: shortened.stdout, verbatim: text };
  }

  /** Returns the lines of the last command, each with the second at which it was printed. */
  async lastLines(): Promise<{ readonly second: number; readonly text: string }[]> {
    const log = await Deno.readTextFile(this.log);
    const last = log.slice(log.lastIndexOf("$ talosctl"));
    return [...last.matchAll(/^([\d.]+) s: (.*(?:\n(?![\d.]+ s: ).+)*)/gm)]
      .map(([, second, text = ""]) => ({ second: Number(second), text }));
  }

  /** Returns the output of a command that has to end with this status. */
  async expect(status: number, ...words: string[]): Promise<string> {
    const { code, text } = await this.run(words);
    assert.equal(code, status, text);
    return text;
  }

  /** Kills `sync` within each of these times after its plan, and then lets it finish. */
  async sync(flags: readonly string[] = [], limitsMs: readonly number[] = []): Promise<string> {
    const words = ["sync", "--yes", "--timeout", "6m", ...flags];
    for (const limitMs of limitsMs) {
      const { code, text } = await this.run(words, Math.random() * limitMs);
      assert.notEqual(code, 1, text);
    }
    return await this.expect(0, ...words);
  }
}
