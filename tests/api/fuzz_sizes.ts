import { frame, messageOf } from "./fuzz_bytes.ts";
import { type Ending, FuzzClient, type FuzzTarget } from "./fuzz_client.ts";

/** Result of a message of a certain size. */
export interface SizeEnding extends Ending {
  readonly name: string;
}

/**
 * Sends messages with sizes around the limit: one byte less, the limit, one byte more, and one with
 * a declared length of 1 GiB. The first two are valid, and the others must fail with status 8
 * (ResourceExhausted).
 */
export async function fuzzSizes(
  target: FuzzTarget,
  limitBytes: number,
  path = "/machine.MachineService/Hostname",
): Promise<SizeEnding[]> {
  const bodies: [string, () => Uint8Array<ArrayBuffer>][] = [
    ["limit - 1", () => frame(messageOf(limitBytes - 1))],
    ["limit", () => frame(messageOf(limitBytes))],
    ["limit + 1", () => frame(messageOf(limitBytes + 1))],
    ["1 GiB declared", () => frame(new Uint8Array(100), 0, 1 << 30)],
  ];
  const headers = {
    ":method": "POST",
    ":path": path,
    "content-type": "application/grpc",
    "te": "trailers",
  };
  const endings: SizeEnding[] = [];
  for (const [name, body] of bodies) {
    const client = new FuzzClient(target, 60_000);
    endings.push({ name, ...await client.call({ headers, body: body() }) });
    client.close();
  }
  return endings;
}
