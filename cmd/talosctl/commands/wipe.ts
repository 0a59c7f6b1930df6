import { flag, group } from "$lib/cli/mod.ts";
import {
  BlockDeviceWipeDescriptor_Method as Method,
  StorageService,
} from "$proto/storage/storage_pb.ts";
import { ALLOW_DATA_LOSS } from "../erase/flags.ts";
import { command, type Session } from "../session.ts";

/** Time limit for wiping a disk. A large hard disk needs most of a day for ZEROES. */
const WIPE_MS = 24 * 3_600_000;

const diskCommand = command({
  summary: "Erase disks or partitions that the node isn't using, such as sdb",
  args: { usage: "<device>...", min: 1, max: Infinity },
  flags: {
    allowDataLoss: ALLOW_DATA_LOSS,
    "drop-partition": flag.boolean("also delete a volume's partition to free its space"),
    method: flag.string(
      "FAST erases only the start and end of the device; ZEROES overwrites all of it",
      {
        fallback: "FAST",
        choices: ["FAST", "ZEROES"],
      },
    ),
  },
  async run(flags, session: Session, names) {
    // The same name can be another disk on each node.
    const client = await session.oneNodeClient("wipe disk", session.changingClient());
    const method = flags.method === "ZEROES" ? Method.ZEROES : Method.FAST;
    const devices = names.map((name) => ({
      device: name.replace(/^\/dev\//, ""),
      method,
      dropPartition: flags["drop-partition"],
    }));
    const { approveErasure } = await import("../erase/selected.ts");
    const erasure = { devices: devices.map(({ device }) => `/dev/${device}`) };
    await approveErasure(session, client, { erasure, allowsDataLoss: flags.allowDataLoss });
    await client.unary(StorageService.method.blockDeviceWipe, { devices }, { timeoutMs: WIPE_MS });
  },
});

export const wipeCommand = group<Session>({
  children: [{ names: ["disk"], load: () => Promise.resolve(diskCommand) }],
});
