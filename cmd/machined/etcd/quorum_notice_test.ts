import assert from "node:assert/strict";
import { fromBinary } from "@bufbuild/protobuf";
import { EventRing } from "$lib/service/mod.ts";
import { ServiceStateEventSchema } from "$proto/machine/machine_pb.ts";
import { reportQuorumLoss } from "./quorum.ts";

for (const members of [1, 2]) {
  Deno.test(`reportQuorumLoss() logs and sends an event if one of ${members} members is away`, async () => {
    const events = new EventRing();
    const logged: string[] = [];
    reportQuorumLoss(members, { events, log: (line) => void logged.push(line) });
    const stream = events.watch({ tailEvents: -1 }, new AbortController().signal);
    const { value } = await stream.next();
    await stream.return();
    const { service, message } = fromBinary(ServiceStateEventSchema, value!.value);
    assert.equal(service, "etcd");
    assert.match(message, new RegExp(`^etcd has only ${members} member.*lose quorum until`));
    assert.deepEqual(logged, [message]);
  });
}

Deno.test("reportQuorumLoss() reports nothing for a cluster that can lose a member", () => {
  const unexpected = () => assert.fail("unexpected report");
  reportQuorumLoss(3, { events: { publish: unexpected }, log: unexpected });
});
