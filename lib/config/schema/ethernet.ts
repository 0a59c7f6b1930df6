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

const rings = object("EthernetRings", "The ring buffers of a card, as in `ethtool -G`.", {
  "rx": count("The entries of the receive ring."),
  "tx": count("The entries of the transmit ring."),
  "rx-mini": count("The entries of the receive ring for small frames."),
  "rx-jumbo": count("The entries of the receive ring for jumbo frames."),
  "rx-buf-len": count("The size of a receive buffer, in bytes."),
  "cqe-size": count("The size of an event in the completion queue, in bytes."),
  "tx-push": toggle("Whether the driver writes packets directly to the card."),
  "rx-push": toggle("Whether the driver writes receive descriptors directly to the card."),
  "tx-push-buf-len": count("The bytes of a packet that `tx-push` writes."),
  "tcp-data-split": toggle("Whether the card puts TCP headers and data into separate buffers."),
});

const channels = object("EthernetChannels", "The queues of a card, as in `ethtool -L`.", {
  rx: count("The channels that only receive."),
  tx: count("The channels that only transmit."),
  other: count("The channels for other purposes."),
  combined: count("The channels that receive and transmit."),
});

export const ethernet = object("Ethernet", "The settings of a network card.", {
  features: optional(map("name", scalar(bool)), {
    doc: "Offloads by their names in the kernel, such as `rx-gro` or `tx-tcp-segmentation`.",
  }),
  rings: optional(rings, { doc: "The sizes of its ring buffers." }),
  channels: optional(channels, { doc: "The numbers of its queues." }),
  wakeOnLan: optional(list(scalar(wakeMode)), {
    doc: "The packets that start the machine. An empty list turns wake on LAN off.",
    values: WAKE_MODES,
    keepsZero: true,
  }),
});
