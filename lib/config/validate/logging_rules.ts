import type { Rule } from "../finding.ts";

/** Maximum number of destinations. Each destination has a queue in the memory of PID 1. */
const MAX_DESTINATIONS = 8;

export interface LogEndpoint {
  readonly protocol: "tcp" | "udp";
  readonly hostname: string;
  readonly port: number;
}

/** Parses `tcp://host:port` or `udp://host:port`. Returns undefined for anything else. */
export function logEndpoint(text: string): LogEndpoint | undefined {
  const url = URL.parse(text);
  const protocol = url?.protocol.slice(0, -1);
  if (!url || (protocol !== "tcp" && protocol !== "udp") || !Number(url.port)) return undefined;
  return { protocol, hostname: url.hostname.replace(/^\[|\]$/g, ""), port: Number(url.port) };
}

/** Logs go to servers that the node can address. */
export const logging: Rule = {
  level: "error",
  requirements: {
    "machine.logging.destinations[]": `At most ${MAX_DESTINATIONS}.`,
    "machine.logging.destinations[].endpoint": "`tcp://` or `udp://`, a host and a port.",
    "machine.logging.destinations[].format": "Only `json_lines`.",
  },
  *check({ machine }) {
    for (const [i, { endpoint, format }] of (machine.logging?.destinations ?? []).entries()) {
      const fault = (message: string, ...key: string[]) => ({
        path: ["machine", "logging", "destinations", i, ...key],
        message,
      });
      if (i >= MAX_DESTINATIONS) {
        yield fault(`too many log destinations; use at most ${MAX_DESTINATIONS}`);
      }
      if (!logEndpoint(endpoint)) {
        yield fault("invalid log endpoint; use tcp://HOST:PORT or udp://HOST:PORT", "endpoint");
      }
      if (format && format !== "json_lines") {
        yield fault("unknown log format; use json_lines", "format");
      }
    }
  },
};
