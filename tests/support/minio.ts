/** MinIO on loopback with one bucket, and a key from age-keygen. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { AwsClient } from "aws4fetch";
import { eventually } from "$lib/clock/testing.ts";
import { freePort } from "$lib/etcd/testing.ts";
import { condaProgram } from "../../mkimage/conda.ts";
import { run } from "../../mkimage/tools.ts";

export class Minio implements AsyncDisposable {
  readonly port = freePort();
  readonly s3 = {
    endpoint: `http://127.0.0.1:${this.port}`,
    bucket: "backups",
    accessKeyId: "tester",
    secretAccessKey: "s3cr3t/of+the-bucket",
  };
  /** The variables of the AWS command line. */
  readonly env = {
    AWS_ENDPOINT_URL: this.s3.endpoint,
    AWS_ACCESS_KEY_ID: this.s3.accessKeyId,
    AWS_SECRET_ACCESS_KEY: this.s3.secretAccessKey,
  };
  #child: Deno.ChildProcess | undefined;

  constructor(readonly directory: string) {}

  async start(): Promise<this> {
    this.#child = new Deno.Command(condaProgram("minio"), {
      args: ["server", "--address", `127.0.0.1:${this.port}`, join(this.directory, "minio")],
      env: {
        MINIO_ROOT_USER: this.s3.accessKeyId,
        MINIO_ROOT_PASSWORD: this.s3.secretAccessKey,
        MINIO_BROWSER: "off",
        MINIO_UPDATE: "off",
        MINIO_DOMAIN: "localhost",
        HOME: this.directory,
      },
      stdout: "null",
      stderr: "null",
    }).spawn();
    await eventually(
      async () => assert.match(await this.call("PUT", ""), /^$|BucketAlreadyOwnedByYou/),
      { pauseMs: 100 },
    );
    return this;
  }

  /** Returns the response to a request for the bucket. */
  async call(method: string, query: string): Promise<string> {
    const client = new AwsClient({ ...this.s3, service: "s3", retries: 0 });
    return await (await client.fetch(`${this.s3.endpoint}/backups?${query}`, { method })).text();
  }

  async stop(): Promise<void> {
    this.#child?.kill("SIGKILL");
    await this.#child?.status;
    this.#child = undefined;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }
}

/** Writes a new private key to `path`, and returns the public one. */
export async function ageKey(path: string): Promise<string> {
  await run(condaProgram("age-keygen"), ["-o", path]);
  return (await run(condaProgram("age-keygen"), ["-y", path])).trim();
}
