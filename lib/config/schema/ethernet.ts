/** The schema of the settings of network cards, which ethtool(8) changes on other systems. */
import { WAKE_MODES } from "$lib/codec/mod.ts";
import {
  bool,
  list,
  map,
  object,
  optional,
  scalar,
  type ScalarType,
  uint32,
  word,
} from "./builder.ts";

const wakeMode: ScalarType<string> = {
  ...word,
  name: `one of ${WAKE_MODES.join(", ")}`,
  read: (given) => WAKE_MODES.find((mode) => mode === word.read(given)),
};

function count(doc: string) {
  return optional(scalar(uint32), { doc });
}

function toggle(doc: string) {
  return optional(scalar(bool), { doc });
}

const rings = object("EthernetRings", "A NIC's ring buffers, as set by `ethtool -G`.", {
  "rx": count("The number of entries in the receive ring."),
  "tx": count("The number of entries in the transmit ring."),
  "rx-mini": count("The number of entries in the receive ring for small frames."),
  "rx-jumbo": count("The number of entries in the receive ring for jumbo frames."),
  "rx-buf-len": count("The size of a receive buffer, in bytes."),
  "cqe-size": count("The size of a completion queue event, in bytes."),
  "tx-push": toggle("Whether the driver writes packets directly to the NIC."),
  "rx-push": toggle("Whether the driver writes receive descriptors directly to the NIC."),
  "tx-push-buf-len": count("The maximum number of bytes per packet that `tx-push` writes."),
  "tcp-data-split": toggle("Whether the NIC puts TCP headers and data into separate buffers."),
});

const channels = object("EthernetChannels", "A NIC's queues, as set by `ethtool -L`.", {
  rx: count("The number of receive-only channels."),
  tx: count("The number of transmit-only channels."),
  other: count("The number of channels for other purposes."),
  combined: count("The number of channels that both receive and transmit."),
});

export const ethernet = object("Ethernet", "Settings for a NIC.", {
  features: optional(map("name", scalar(bool)), {
    doc: "Offloads to turn on or off, by kernel name, such as `rx-gro` or `tx-tcp-segmentation`.",
  }),
  rings: optional(rings, { doc: "Ring buffer sizes." }),
  channels: optional(channels, { doc: "The number of queues of each type." }),
  wakeOnLan: optional(list(scalar(wakeMode)), {
    doc: "The packet types that wake the machine. An empty list disables Wake-on-LAN.",
    values: WAKE_MODES,
    keepsZero: true,
  }),
});
