import assert from "node:assert/strict";
import { aborted } from "$lib/clock/mod.ts";
import { ControllerHarness } from "$lib/cosi/testing.ts";
import { Service } from "$lib/resources/mod.ts";
import { EventRing, inProcess, ServiceManager } from "$lib/service/mod.ts";
import { ServiceController } from "./runtime.ts";

/** Services that run until they are stopped. `health` controls their health. */
function services(events: EventRing, health: { ok: boolean }): ServiceManager {
  const services = new ServiceManager({ events });
  const run = inProcess(aborted);
  services.load(
    {
      id: "timed",
      run,
      health: {
        initialDelayMs: 0,
        periodMs: 5,
        check: () => health.ok ? Promise.resolve() : Promise.reject(new Error("no")),
      },
    },
    { id: "plain", run },
  );
  return services;
}

Deno.test("ServiceController publishes running services with their health, and removes stopped ones", async () => {
  const events = new EventRing();
  const health = { ok: true };
  const manager = services(events, health);
  manager.start();
  await manager.waitUp(["timed", "plain"], { timeoutMs: 60_000 });
  await using harness = new ControllerHarness(new ServiceController({ events, services: manager }));
  await harness.until(Service, "timed", (spec) => spec?.healthy === true);
  assert.deepEqual(await harness.until(Service, "plain"), { running: true, healthy: false });
  health.ok = false;
  await harness.until(Service, "timed", (spec) => spec?.healthy === false);
  await manager.stop();
  await harness.until(Service, "timed", (spec) => spec === undefined);
  await harness.until(Service, "plain", (spec) => spec === undefined);
  assert.deepEqual(harness.lines, []);
});

Deno.test("ServiceController creates a new resource for a restarted service", async () => {
  const events = new EventRing();
  const manager = services(events, { ok: true });
  await using harness = new ControllerHarness(new ServiceController({ events, services: manager }));
  manager.start("timed");
  await harness.until(Service, "timed", (spec) => spec?.healthy === true);
  const seen: string[] = [];
  const abort = new AbortController();
  const reading = (async () => {
    for await (const { type, resource } of harness.state.watch(Service, { signal: abort.signal })) {
      seen.push(`${type} ${resource.metadata.version} ${resource.spec.healthy}`);
    }
  })();
  await manager.restart("timed");
  await manager.waitUp(["timed"], { timeoutMs: 60_000 });
  await harness.until(Service, "timed", (spec) => spec?.healthy === true);
  await harness.settled();
  abort.abort();
  await reading;
  // The first resource has version 1 if its service was healthy at once, otherwise 2.
  const [first = "", second, third = ""] = seen;
  assert.match(first, /^created [12] true$/);
  assert.equal(second, first.replace("created", "destroyed"));
  assert.match(third, /^created 1/);
  await manager.stop();
});

Deno.test("ServiceController continues after it has missed events", async () => {
  const events = new EventRing({ capacity: 4, gap: 0 });
  const manager = services(events, { ok: true });
  await using harness = new ControllerHarness(new ServiceController({ events, services: manager }));
  await harness.settled();
  for (let round = 0; round < 5; round++) {
    manager.start();
    await manager.waitUp(["timed", "plain"], { timeoutMs: 60_000 });
    await manager.stop();
  }
  manager.start();
  await harness.until(Service, "timed", (spec) => spec?.healthy === true);
  await manager.stop();
  await harness.until(Service, "timed", (spec) => spec === undefined);
});
