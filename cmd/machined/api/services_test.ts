import assert from "node:assert/strict";
import { aborted } from "$lib/clock/mod.ts";
import { inProcess, ServiceManager, SkipService } from "$lib/service/mod.ts";
import { FakeClock } from "$lib/service/testing.ts";
import { servicesApi } from "./services.ts";
import { clientOf } from "./testing.ts";

Deno.test("servicesApi() does not list a skipped service", async () => {
  const services = new ServiceManager();
  services.load(
    { id: "machined", run: inProcess(aborted) },
    {
      id: "timed",
      prepare: () => Promise.reject(new SkipService("machine.time.disabled is set")),
      run: inProcess(aborted),
    },
  );
  services.start();
  await services.waitUp(["machined", "timed"]);
  const [answer] = (await clientOf(servicesApi({ services })).serviceList({})).messages;
  assert.deepEqual(answer?.services.map(({ id }) => id), ["machined"]);
  await services.stop();
});

Deno.test("servicesApi() accepts a start or stop that has no effect", async () => {
  const services = new ServiceManager();
  services.load({ id: "kubelet", run: inProcess(aborted) });
  const client = clientOf(servicesApi({ services }));
  const [stopped] = (await client.serviceStop({ id: "kubelet" })).messages;
  assert.equal(stopped?.resp, 'Service "kubelet" stopped');
  await assert.rejects(client.serviceStart({ id: "kubelet" }), /Cannot start .* is not allowed/);
  services.start();
  await services.waitUp(["kubelet"]);
  const [started] = (await client.serviceStart({ id: "kubelet" })).messages;
  assert.equal(started?.resp, 'Service "kubelet" started');
  await assert.rejects(client.serviceStop({ id: "kubelet" }), /Cannot stop .* is not allowed/);
  await services.stop();
});

Deno.test("servicesApi() restarts any service while it fails its health check", async () => {
  const clock = new FakeClock();
  const services = new ServiceManager({ clock });
  let answers = true;
  const check = (signal: AbortSignal) => answers ? Promise.resolve() : aborted(signal);
  services.load({ id: "trustd", run: inProcess(aborted), health: { check } });
  const client = clientOf(servicesApi({ services }));
  services.start();
  await clock.advance(2_000);
  await assert.rejects(client.serviceRestart({ id: "trustd" }), /Cannot restart .* is not allowed/);
  answers = false;
  await clock.advance(6_000);
  const [restarted] = (await client.serviceRestart({ id: "trustd" })).messages;
  assert.equal(restarted?.resp, 'Service "trustd" restarted');
  await services.stop();
});
