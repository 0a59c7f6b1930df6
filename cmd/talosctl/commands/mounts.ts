import { MachineService, type MountStat } from "$proto/machine/machine_pb.ts";
import { nodeRows } from "../output/format.ts";
import { type Session, tableCommand } from "../session.ts";

export const mountsCommand = tableCommand({
  async run(_flags, session: Session) {
    const client = await session.client();
    const answers = await client.unary(MachineService.method.mounts, {});
    const rows = nodeRows(answers, ({ stats }) => stats.filter((s) => s.size > 0n).map(mountRow));
    session.out.table([MOUNTS_HEADER, ...rows]);
  },
});

const MOUNTS_HEADER = [
  "NODE",
  "FILESYSTEM",
  "SIZE(GB)",
  "USED(GB)",
  "AVAILABLE(GB)",
  "PERCENT USED",
  "MOUNTED ON",
];

/** Returns a table row with sizes in GB. `size` must not be 0. */
function mountRow({ filesystem, size, available, mountedOn }: MountStat): string[] {
  const percent = 100 - 100 * Number(available) / Number(size);
  return [
    filesystem,
    gigabytes(size),
    gigabytes(size - available),
    gigabytes(available),
    `${percent.toFixed(2)}%`,
    mountedOn,
  ];
}

function gigabytes(bytes: bigint): string {
  return (Number(bytes) * 1e-9).toFixed(2);
}
