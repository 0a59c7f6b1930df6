/** Chooses between gRPC and Connect for each call to the node's API. */
import { isGrpc, type OnStream } from "$lib/grpc/mod.ts";
import { ERROR_CODE } from "$lib/http2/mod.ts";
import { messageOf } from "$lib/text/mod.ts";

/**
 * Passes gRPC calls straight to `grpc`, and all other requests through the Connect adapter. The
 * adapter is loaded on first use, so nodes that are only called over gRPC don't pay for it.
 */
export function withConnect(grpc: OnStream, log: (line: string) => void): OnStream {
  let adapter: Promise<OnStream> | undefined;
  return (stream, headers) => {
    if (isGrpc(headers["content-type"])) return grpc(stream, headers);
    adapter ??= import("./connect/mod.ts").then(({ nodeAdapter }) => nodeAdapter(grpc));
    adapter.then((connect) => connect(stream, headers)).catch((error) => {
      log(`cannot serve a Connect call: ${messageOf(error)}`);
      stream.reset(ERROR_CODE.INTERNAL_ERROR);
    });
  };
}
