import { always, bool, list, map, object, optional, scalar, text, word } from "./builder.ts";

const destination = object("LoggingDestination", "A server that receives logs.", {
  endpoint: always(scalar(text), {
    doc: "The server's protocol, host and port.",
    examples: [{ value: "tcp://10.0.0.2:5140" }, { value: "udp://127.0.0.1:5140" }],
  }),
  format: optional(scalar(word), {
    doc: "The log format: one JSON object per line over TCP, or per packet over UDP.",
    values: ["json_lines"],
    default: "json_lines",
  }),
  extraTags: optional(map("name", scalar(text)), {
    doc: "Fields to add to each message.",
    examples: [{ value: { cluster: "orchard" } }],
    // Log services take their license key from a tag.
    secret: true,
    restorable: true,
  }),
  kernel: optional(scalar(bool), {
    doc: "Sends the kernel log instead of service logs, as a `KmsgLogConfig` does.",
    default: "false",
  }),
});

export const logging = object("LoggingConfig", "Log forwarding.", {
  destinations: optional(list(destination), {
    doc: "The servers to send logs to. Each one receives every line.",
  }),
});
