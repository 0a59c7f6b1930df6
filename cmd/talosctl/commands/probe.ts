import { exactly, ExitStatus } from "$lib/cli/mod.ts";
import { printable } from "$lib/text/mod.ts";
import { InspectService } from "$proto/inspect/inspect_pb.ts";
import { type Session, tableCommand } from "../session.ts";

const HAS_FAILED = 2;

export const probeCommand = tableCommand({
  description: `Test a host, a port or a URL from a node

The target is HOST, HOST:PORT or a URL. The node tests the name, the route, a ping, the largest
packet, TCP, TLS and the HTTP status, until one fails. The exit status is then 2. A URL needs the
role os:admin.`,
  args: exactly("<target>"),
  async run(_flags, session: Session, [target = ""]) {
    const client = await session.client();
    const answers = await client.unary(InspectService.method.probe, { target });
    const steps = answers.flatMap(({ node, message }) =>
      message.steps.map(({ name, detail, remedy }) => ({
        node,
        step: name,
        ok: remedy === "",
        detail,
        remedy: session.out.withCluster(remedy),
      }))
    );
    const failed = steps.filter(({ ok }) => !ok);
    const { encode } = session.out;
    if (encode) session.out.write(steps.map((one) => encode(one)).join(""));
    else {
      const rows = steps.map((
        { node, step, ok, detail },
      ) => [node, step, ok ? "ok" : "FAILED", detail]);
      session.out.table([["NODE", "STEP", "RESULT", "DETAIL"], ...rows]);
      for (const { node, detail, remedy } of failed) {
        session.out.note(printable(`${node}: ${detail}; ${remedy}`));
      }
    }
    if (failed.length > 0) throw new ExitStatus(HAS_FAILED);
  },
});
