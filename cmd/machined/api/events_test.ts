import assert from "node:assert/strict";
import { MemoryState, put } from "$lib/cosi/mod.ts";
import { MACHINE_STATUS, MachineStatus, nodeCatalog } from "$lib/resources/mod.ts";
import { EventRing } from "$lib/service/mod.ts";
import { SequenceEventSchema } from "$proto/machine/machine_pb.ts";
import { eventsApi, withActors } from "./events.ts";
import { serve } from "./testing.ts";

const CURRENT = { headers: { runtime: "Talos" } };

async function take<T>(stream: AsyncIterable<T>, count: number): Promise<T[]> {
  const taken: T[] = [];
  for await (const one of stream) if (taken.push(one) === count) break;
  return taken;
}

Deno.test("eventsApi() sends 1.x an empty event, past events, and then the status", async () => {
  const events = new EventRing();
  const state = new MemoryState();
  const status = { ready: true, unmetConditions: [] };
  await put(state, MachineStatus, MACHINE_STATUS, { stage: "running", status });
  for (let i = 0; i < 50; i++) events.publish(SequenceEventSchema, { sequence: "boot" });
  await using node = await serve(
    eventsApi({ events, resources: { state, catalog: nodeCatalog() } }),
  );
  const types = async (count: number, options = {}) =>
    (await take(node.client.events({ tailEvents: -1 }, options), count))
      .map(({ data }) => data?.typeUrl.split(".")[1] ?? "");
  assert.deepEqual(await types(1), ["SequenceEvent"]);
  const past = Array(50).fill("SequenceEvent");
  assert.deepEqual(await types(52, CURRENT), ["", ...past, "MachineStatusEvent"]);
});

Deno.test("withActors() ties events to an accepted call, except those of the boot", async () => {
  const events = new EventRing();
  const reboot = () => {
    for (const sequence of ["boot", "reboot"]) events.publish(SequenceEventSchema, { sequence });
    return { messages: [{}] };
  };
  const refuse = () => Promise.reject(new Error("refused"));
  const handlers = withActors({ reboot, shutdown: refuse, upgrade: refuse, reset: refuse }, events);
  await using node = await serve({ ...handlers, ...eventsApi({ events }) });
  await assert.rejects(node.client.reset({}, CURRENT));
  assert.equal(events.actorId, undefined);
  const { actorId } = (await node.client.reboot({}, CURRENT)).messages[0]!;
  assert.notEqual(actorId, "");
  const all = await take(node.client.events({ tailEvents: -1 }), 2);
  assert.deepEqual(all.map((event) => event.actorId), ["", actorId]);
  const own = await take(node.client.events({ tailEvents: -1, withActorId: actorId }), 1);
  assert.deepEqual(own, all.slice(1));
});
