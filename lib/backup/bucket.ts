/** A client for the few S3 requests that backups need. */
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { AwsV4Signer } from "aws4fetch";
import { unlessAborted } from "$lib/clock/mod.ts";
import type { BackupConfig } from "$lib/config/mod.ts";
import {
  isTransientStatus,
  readBounded,
  reasonOf,
  retryAfterMs,
  retryRequest,
} from "$lib/http/mod.ts";
import { printable } from "$lib/text/mod.ts";

export type BucketAccess = BackupConfig["s3"] & { readonly sessionToken?: string | undefined };

export class BucketError extends Error {
  override readonly name = "BucketError";
  /** `status` is the HTTP status, or 0 if there was no response. */
  constructor(readonly detail: string, readonly remedy: string, readonly status = 0) {
    super(`${detail}; ${remedy}`);
  }
}

/** A response after which the same request may succeed. */
class TransientError extends BucketError {
  constructor(detail: string, status: number, readonly retryAfterMs: number | undefined) {
    super(detail, "try again later, and check the S3 server's load and connection", status);
  }
}

/** The error codes that S3 documents as transient. They can come with status 200 or 400. */
const TRANSIENT_CODES = ["RequestTimeout", "InternalError", "ServiceUnavailable", "SlowDown"];

/** The remedy for each error code of S3. */
const REMEDIES: Readonly<Record<string, string>> = {
  InvalidAccessKeyId: "check the access key ID",
  SignatureDoesNotMatch: "check the secret access key",
  AccessDenied: "check the access key and its permissions on the bucket",
  NoSuchBucket: "create the bucket, or check its name",
  NoSuchKey: "use another backup",
  AuthorizationHeaderMalformed: "check the region",
  PermanentRedirect: "check the endpoint and the region",
  RequestTimeTooSkewed: "check that the clocks on this machine and the S3 server are in sync",
};
const CHECK_SERVER = "check the S3 server, and that the endpoint points to its S3 API";

/**
 * Uploads are sent in parts of this size. S3 refuses a body of unknown length, and Cloudflare R2
 * refuses parts of different sizes.
 */
const PART_BYTES = 8 << 20;
/**
 * Time limits for an ordinary response, for the response to an upload, and for a pause in a
 * download.
 */
const LIMIT_MS = { small: 15_000, upload: 5 * 60_000, pause: 60_000 } as const;

type Query = Readonly<Record<string, string>>;

/**
 * The objects below a prefix in a bucket. All keys are relative to that prefix. The methods throw
 * `BucketError`.
 */
export class Bucket implements Disposable {
  readonly #prefix: string;
  readonly #url: string;
  readonly #client: Deno.HttpClient;

  constructor(
    private readonly access: BucketAccess,
    http: Deno.CreateHttpClientOptions = {},
    private readonly signal: AbortSignal = new AbortController().signal,
  ) {
    const { bucket, prefix = "", virtualHost } = access;
    const endpoint = access.endpoint.replace(/\/+$/, "");
    this.#url = virtualHost ? endpoint.replace("://", `://${bucket}.`) : `${endpoint}/${bucket}`;
    this.#prefix = prefix.split("/").map((part) => part && `${part}/`).join("");
    this.#client = Deno.createHttpClient(http);
  }

  toString(): string {
    return `${this.#url}/${this.#prefix}`;
  }

  async *list(folder = ""): AsyncGenerator<{ key: string; size: number }> {
    const query: Record<string, string> = { "list-type": "2", prefix: this.#prefix + folder };
    do {
      const page = await (await this.#request("GET", "", query)).text();
      if (!page.includes("<ListBucketResult")) throw this.#refusal("list", page);
      for (const item of page.split("<Contents>").slice(1)) {
        yield { key: tag(item, "Key").slice(this.#prefix.length), size: Number(tag(item, "Size")) };
      }
      query["continuation-token"] = tag(page, "NextContinuationToken");
    } while (query["continuation-token"]);
  }

  async *read(key: string): AsyncGenerator<Uint8Array> {
    const reader = (await this.#request("GET", key)).body!.getReader();
    try {
      for (;;) {
        const { value } = await unlessAborted(reader.read(), AbortSignal.timeout(LIMIT_MS.pause));
        if (!value) return;
        yield value;
      }
    } catch (error) {
      throw new BucketError(`Cannot read ${this}${key}: ${reasonOf(error)}`, "try again");
    } finally {
      await reader.cancel().catch(() => {});
    }
  }

  /**
   * Uploads an object and returns its size. The object exists only after `chunks` has ended without
   * an error.
   */
  async write(key: string, chunks: AsyncIterable<Uint8Array> | Uint8Array[]): Promise<number> {
    const part = Buffer.allocUnsafe(PART_BYTES);
    const parts: string[] = [];
    let uploadId = "";
    let used = 0;
    let size = 0;
    const put = async (query: Query) => {
      const response = await this.#request("PUT", key, query, part.subarray(0, used));
      await response.body?.cancel();
      return response.headers.get("etag");
    };
    const post = async (query: Query, text: string, expected: string) => {
      const answer = await (await this.#request("POST", key, query, Buffer.from(text))).text();
      if (!answer.includes(`<${expected}`)) throw this.#refusal("write to", answer);
      return answer;
    };
    const putPart = async () => {
      uploadId ||= tag(await post({ uploads: "" }, "", "UploadId"), "UploadId");
      const partNumber = `${parts.length + 1}`;
      const etag = await put({ partNumber, uploadId });
      parts.push(`<Part><PartNumber>${partNumber}</PartNumber><ETag>${etag}</ETag></Part>`);
      used = 0;
    };
    try {
      for await (const chunk of chunks) {
        for (let at = 0; at < chunk.length;) {
          if (used === PART_BYTES) await putPart();
          const piece = chunk.subarray(at, at + PART_BYTES - used);
          part.set(piece, used);
          used += piece.length;
          at += piece.length;
        }
        size += chunk.length;
      }
      if (!uploadId) return await put({}).then(() => size);
      await putPart();
      const list = `<CompleteMultipartUpload>${parts.join("")}</CompleteMultipartUpload>`;
      await post({ uploadId }, list, "CompleteMultipartUploadResult");
      return size;
    } catch (error) {
      if (uploadId) await this.remove(key, { uploadId }).catch(() => {});
      throw error;
    }
  }

  async remove(key: string, query: Query = {}): Promise<void> {
    await (await this.#request("DELETE", key, query)).body?.cancel();
  }

  [Symbol.dispose](): void {
    this.#client.close();
  }

  async #request(method: string, key: string, query: Query = {}, body?: Uint8Array<ArrayBuffer>) {
    const verb = body
      ? "write to"
      : key
      ? `${method === "GET" ? "read" : "delete"} ${key} in`
      : "list";
    const path = key && (this.#prefix + key).split("/").map(encodeURIComponent).join("/");
    const url = `${this.#url}/${path}?${new URLSearchParams(query)}`;
    const { accessKeyId, secretAccessKey, sessionToken = "", region } = this.access;
    const { headers } = await new AwsV4Signer({
      method,
      url,
      accessKeyId,
      secretAccessKey,
      sessionToken,
      service: "s3",
      region: region || "us-east-1",
      // Object Lock requires a checksum. Many servers refuse the newer ones, x-amz-checksum-*.
      headers: body && method === "PUT"
        ? { "content-md5": createHash("md5").update(body).digest("base64") }
        : {},
    }).sign();
    return await retryRequest(async () => {
      const late = new AbortController();
      const timer = setTimeout(
        () => late.abort(new Error("timed out")),
        body?.length ? LIMIT_MS.upload : LIMIT_MS.small,
      );
      const signal = AbortSignal.any([this.signal, late.signal]);
      const init = { method, headers, body: body ?? null, signal, client: this.#client };
      const response = await fetch(url, { ...init, redirect: "manual" }).catch((error) => {
        // Cut the start of the runtime's message. It repeats the URL, and names a port that keeps
        // changing.
        const reason = reasonOf(error).replace(/^.*client error \(\w+\): /, "");
        const remedy = /certificate/.test(reason)
          ? "check the S3 server's certificate, and that this machine trusts its CA"
          : "check the endpoint, and that the S3 server is running and reachable";
        throw new BucketError(`Cannot ${verb} ${this}: ${reason}`, remedy);
      }).finally(() => clearTimeout(timer));
      // Completing an upload can fail after the server has sent status 200.
      if (response.ok && method !== "POST") return response;
      const answer = await readBounded(response);
      if (response.ok && !answer.includes("<Error>")) return new Response(answer);
      throw this.#refusal(verb, answer, response);
    }, {
      isTransient: (error) => error instanceof TransientError,
      firstPauseMs: 1_000,
      times: 3,
      signal: this.signal,
    });
  }

  #refusal(verb: string, answer: string, { status, headers } = new Response()): BucketError {
    const code = tag(answer, "Code");
    const reason = code
      ? printable(`${code}: ${tag(answer, "Message")}`).replace(/\.$/, "").slice(0, 300)
      : `the server did not return a valid S3 response (HTTP status ${status})`;
    const detail = `Cannot ${verb} ${this}: ${reason}`;
    if (isTransientStatus(status) || TRANSIENT_CODES.includes(code)) {
      return new TransientError(detail, status, retryAfterMs(headers));
    }
    const remedy = Object.hasOwn(REMEDIES, code) ? REMEDIES[code]! : CHECK_SERVER;
    return new BucketError(detail, remedy, status);
  }
}

/** Returns the text of the first XML element with this name, or an empty string. */
function tag(xml: string, name: string): string {
  return (new RegExp(`<${name}>([^<]*)<`).exec(xml)?.[1] ?? "")
    .replace(/&#(\d+);/g, (_, code) => String.fromCharCode(code)).replaceAll("&amp;", "&");
}
