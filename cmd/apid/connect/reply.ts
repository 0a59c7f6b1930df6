/** Writes the responses to Connect calls. */
import { Code, ConnectError } from "@connectrpc/connect";
import { encodeEnvelope } from "@connectrpc/connect/protocol";
import {
  codeToHttpStatus,
  contentTypeStreamJson,
  contentTypeStreamProto,
  contentTypeUnaryJson,
  contentTypeUnaryProto,
  createEndStreamSerialization,
  endStreamFlag,
  errorToJsonBytes,
  trailerMux,
} from "@connectrpc/connect/protocol-connect";
import { answerHttp, frameOf } from "$lib/grpc/mod.ts";
import { drained, type HeaderFields, type Http2Stream } from "$lib/http2/mod.ts";

/** The response to one call. Only `end()` has to be called. */
export interface Reply {
  /** Takes the headers of the gRPC response. */
  begin(headers: HeaderFields): void;
  /** Takes an encoded message. Resolves when there is room for the next one. */
  send(message: Uint8Array): Promise<void>;
  /** Finishes the response, with the trailers of the gRPC response. */
  end(trailers: HeaderFields, error: ConnectError | undefined): void;
}

/** Headers that control HTTP, gRPC, Connect or CORS. No client or node may inject them. */
const RESERVED = /^(:|content-|accept-|grpc-|connect-|trailer|access-control-)/;

/** Returns the fields that the application has set. */
export function metadataOf(fields: HeaderFields): HeaderFields {
  return Object.fromEntries(Object.entries(fields).filter(([name]) => !RESERVED.test(name)));
}

/** Keeps the message until the end, because the HTTP status depends on the call's result. */
export class UnaryReply implements Reply {
  #headers: HeaderFields = {};
  #message: Uint8Array | undefined;

  constructor(readonly stream: Http2Stream, readonly isBinary: boolean) {}

  begin(headers: HeaderFields): void {
    this.#headers = metadataOf(headers);
  }

  async send(message: Uint8Array): Promise<void> {
    if (this.#message) throw notOneMessage();
    this.#message = message;
  }

  end(trailers: HeaderFields, error: ConnectError | undefined): void {
    const metadata = trailerMux(new Headers(this.#headers), new Headers(metadataOf(trailers)));
    const answer = (status: number, type: string, body: Uint8Array) => {
      const own = { ":status": String(status), "content-type": type };
      answerHttp(this.stream, { ...Object.fromEntries(metadata), ...own }, body);
    };
    if (!error && this.#message) {
      const type = this.isBinary ? contentTypeUnaryProto : contentTypeUnaryJson;
      return answer(200, type, this.#message);
    }
    const failure = error ?? notOneMessage();
    answer(codeToHttpStatus(failure.code), contentTypeUnaryJson, errorToJsonBytes(failure, {}));
  }
}

function notOneMessage(): ConnectError {
  return new ConnectError("Cannot read reply: expected exactly one message", Code.Internal);
}

/** Sends each message in an envelope. The last envelope contains the call's result. */
export class StreamReply implements Reply {
  readonly #own: HeaderFields;

  constructor(readonly stream: Http2Stream, isBinary: boolean) {
    const type = isBinary ? contentTypeStreamProto : contentTypeStreamJson;
    this.#own = { ":status": "200", "content-type": type };
  }

  begin(headers: HeaderFields): void {
    this.stream.respond({ ...metadataOf(headers), ...this.#own });
  }

  async send(message: Uint8Array): Promise<void> {
    if (!this.stream.write(frameOf(message))) await drained(this.stream);
  }

  end(trailers: HeaderFields, error: ConnectError | undefined): void {
    const result = { metadata: new Headers(metadataOf(trailers)), ...error && { error } };
    const body = createEndStreamSerialization({}).serialize(result);
    answerHttp(this.stream, this.#own, encodeEnvelope(endStreamFlag, body));
  }
}
