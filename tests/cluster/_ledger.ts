/** A client outside of the cluster that commits numbered rows to PostgreSQL. */
import assert from "node:assert/strict";
import { pollUntil } from "$lib/clock/mod.ts";
import { say } from "../support/served_images.ts";
import { type ContainerCluster, eventually } from "./containers.ts";

export class Ledger implements AsyncDisposable {
  /** The numbers of the rows whose commit the server has acknowledged. */
  readonly #acknowledged: string[] = [];
  readonly #stop = new AbortController();
  #writing: Promise<unknown> | undefined;
  #attempts = 0;

  /** @param address that of the load balancer, in the network of the cluster */
  constructor(
    private readonly cluster: ContainerCluster,
    private readonly psql: readonly string[],
    private readonly address: string,
  ) {}

  /** Returns the lines of the result. */
  async query(sql: string): Promise<string[]> {
    const server = `host=${this.address} user=postgres connect_timeout=10`;
    const command = [
      "timeout",
      "30",
      ...this.psql,
      server,
      "--no-align",
      "--tuples-only",
      "-c",
      sql,
    ];
    const { code, stdout, stderr } = await this.cluster.inNetwork(command);
    assert.equal(code, 0, stderr);
    return stdout.split("\n").filter((line) => line !== "");
  }

  /** Creates the table, and writes to it until the ledger is disposed. */
  async start(): Promise<void> {
    await eventually(() => this.query("create table if not exists ledger (number int)"));
    // The only server is down while its node reboots.
    const write = () => this.#write().then(() => false, () => false);
    this.#writing = pollUntil(write, { pauseMs: 2_000, signal: this.#stop.signal }).catch(() => {});
  }

  async #write(): Promise<void> {
    const number = `${++this.#attempts}`;
    await this.query(`insert into ledger values (${number})`);
    this.#acknowledged.push(number);
  }

  /** @throws {Error} if no row is committed within a minute, or an acknowledged one is lost */
  async check(): Promise<void> {
    await eventually(() => this.#write(), 60_000);
    const acknowledged = new Set(this.#acknowledged);
    const stored = new Set(await this.query("select number from ledger"));
    assert.deepEqual([...acknowledged.difference(stored)], []);
    say(`all ${acknowledged.size} acknowledged rows of ${this.#attempts} attempts are there`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await this.#writing;
  }
}
