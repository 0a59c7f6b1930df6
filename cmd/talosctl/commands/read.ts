import { exactly } from "$lib/cli/mod.ts";
import { MachineService } from "$proto/machine/machine_pb.ts";
import { nodePaths } from "./_completion.ts";
import { command, type Session } from "../session.ts";

export const readCommand = command({
  args: exactly("<path>"),
  async run(_flags, session: Session, [path = ""]) {
    const client = await session.oneNodeClient("read");
    for await (const { message } of client.stream(MachineService.method.read, { path })) {
      session.out.write(message.bytes);
    }
  },
  async complete(session, args) {
    return args.length > 0 ? [] : await nodePaths(session, { directories: false });
  },
});
