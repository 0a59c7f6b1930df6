// @isolated It shortens sleeps.
import assert from "node:assert/strict";
import { shortenSleeps } from "$lib/clock/testing.ts";
import { Bucket } from "./bucket.ts";

shortenSleeps(1_000);

/** Large enough for a multipart upload. */
const CONTENT = [new Uint8Array(9 << 20)];

function s3Error(status: number, code: string): Response {
  return new Response(`<Error><Code>${code}</Code><Message>No.</Message></Error>`, { status });
}

/** Uploads an object while `fail` answers the requests that complete it. Returns their number. */
async function upload(fail: (attempt: number) => Response | undefined): Promise<number> {
  let attempts = 0;
  const options = { hostname: "127.0.0.1", port: 0, onListen() {} };
  await using server = Deno.serve(options, async (request) => {
    await request.arrayBuffer();
    if (request.method !== "POST") return new Response(null, { headers: { etag: "a" } });
    if (request.url.includes("uploads")) return new Response("<UploadId>1</UploadId>");
    return fail(++attempts) ?? new Response("<CompleteMultipartUploadResult/>");
  });
  const endpoint = `http://127.0.0.1:${server.addr.port}`;
  using bucket = new Bucket({ endpoint, bucket: "b", accessKeyId: "a", secretAccessKey: "s" });
  await bucket.write("key", CONTENT);
  return attempts;
}

const TRANSIENT = [[429, "TooManyRequests"], [400, "RequestTimeout"], [200, "InternalError"]];

for (const [status, code] of TRANSIENT as [number, string][]) {
  Deno.test(`Bucket.write() retries after ${code} with status ${status}`, async () => {
    assert.equal(await upload((attempt) => attempt === 1 ? s3Error(status, code) : undefined), 2);
  });
}

Deno.test("Bucket.write() doesn't blame the endpoint when the server stays busy", async () => {
  await assert.rejects(upload(() => s3Error(503, "SlowDown")), /SlowDown: No; try again later/);
});

Deno.test("Bucket.write() doesn't retry a refusal", async () => {
  const refuseOnce = (attempt: number) => attempt === 1 ? s3Error(403, "AccessDenied") : undefined;
  await assert.rejects(upload(refuseOnce), /AccessDenied/);
});
