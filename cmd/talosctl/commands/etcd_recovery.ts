import { flag } from "$lib/cli/mod.ts";
import { REPLACE_FLAGS } from "../backup/flags.ts";
import { command, type Session } from "../session.ts";

export const recoverCommand = command({
  summary: "Recover the cluster from a surviving control plane",
  description: `Recover the cluster from a surviving control plane

Use this if half of the control planes or more are gone for good, or if all have new addresses. It
saves the data of each control plane that answers, and starts a new etcd cluster from the newest,
which the others join. It needs no backup and no key. The data includes the write-ahead log, but a
member that was not the leader can lack the last writes.

  talosctl etcd recover
  talosctl --endpoints 10.0.1.5 --nodes 10.0.1.5,10.0.1.6,10.0.1.7 etcd recover`,
  flags: {
    from: flag.string("the address or host name of the control plane whose data is kept", {
      shownFallback: "the one with the newest data",
    }),
    force: flag.boolean("recover although etcd has a quorum"),
    ...REPLACE_FLAGS,
  },
  async run(flags, session: Session) {
    const { Place } = await import("../backup/place.ts");
    const { recoverFromMember } = await import("../backup/restore.ts");
    using place = new Place(session, {});
    session.out.line(session.out.withCluster(await recoverFromMember(place, flags)));
  },
});

export const rejoinCommand = command({
  summary: "Move a control plane to the etcd cluster of the others",
  description: `Move a control plane to the etcd cluster of the others

Use this for a control plane that was off while etcd was restored. It saves the old data of the node
on this computer, erases it, and waits until the node is a member of the restored cluster.

  talosctl --nodes 10.0.0.6 etcd rejoin`,
  flags: REPLACE_FLAGS,
  async run(flags, session: Session) {
    const { rejoin } = await import("../backup/rejoin.ts");
    const client = await session.oneNodeClient("etcd rejoin", session.changingClient());
    session.out.line(await rejoin(session, client, flags));
  },
});
